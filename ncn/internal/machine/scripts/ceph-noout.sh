# Has Ceph not replace the OSDs of a host while they are missing, or replace them again. Arguments: set or unset; the host.
set -eu
IFS= read -r action
IFS= read -r host
ceph osd "$action-group" noout "$host" >&2
