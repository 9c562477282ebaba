# Prints "empty" if the OSDs can be destroyed without data loss, and the reason otherwise. Changes nothing.
# Arguments: the OSDs.
set -eu
osds=$(cat)
if why=$(ceph osd safe-to-destroy $osds 2>&1); then
  why=empty
fi
printf '%s\n' "$why"
