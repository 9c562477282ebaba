# Prints the OSDs of a host in one line, and then the OSD map. Argument: the host. Changes nothing.
set -eu
IFS= read -r host
# Status 2 (ENOENT) means that the host is not in the CRUSH map, and so has no OSDs.
osds=$(ceph osd ls-tree "$host") || [ $? -eq 2 ]
printf 'osds %s\n' "$(printf '%s' "$osds" | tr '\n' ' ')"
ceph osd dump
