# Lists this node's logical volumes, each with its tags: Ceph names the OSD on a volume by them. Changes nothing.
set -eu
lvs --noheadings --separator ' ' --options lv_dm_path,lv_tags
