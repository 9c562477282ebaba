# Sets or clears noout for a host, which stops Ceph from rebalancing while the host's OSDs are down.
# Arguments: "set" or "unset"; the host.
set -eu
IFS= read -r action
IFS= read -r host
ceph osd "$action-group" noout "$host" >&2
