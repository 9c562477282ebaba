# Lists this node's logical volumes with their tags, which identify the OSD on each volume. Changes nothing.
set -eu
lvs --noheadings --separator ' ' --options lv_dm_path,lv_tags
