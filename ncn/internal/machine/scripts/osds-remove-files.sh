# Removes what this node keeps of OSDs that are destroyed, so that they are not deployed again. Arguments: Ceph's fsid; the OSDs.
set -eu
IFS= read -r fsid
osds=$(cat)
for osd in $osds; do
  rm -rf "/var/lib/ceph/${fsid:?}/osd.$osd"
done
