# Tells whether nothing is lost when OSDs are destroyed: "empty", or why not. Arguments: the OSDs. Changes nothing.
set -eu
osds=$(cat)
if why=$(ceph osd safe-to-destroy $osds 2>&1); then
  why=empty
fi
printf '%s\n' "$why"
