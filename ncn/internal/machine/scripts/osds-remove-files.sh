# Removes the directories of destroyed OSDs, so that they are not redeployed. Arguments: Ceph's fsid; the OSDs.
set -eu
IFS= read -r fsid
osds=$(cat)
for osd in $osds; do
  rm -rf "/var/lib/ceph/${fsid:?}/osd.$osd"
done
