# Stops or starts Ceph's daemons on this node, along with other services that use their file systems.
# Arguments: "disable" or "enable"; the other services, on one line.
set -euf
IFS= read -r action
IFS= read -r services || services=
systemctl "$action" --now ceph.target
if [ "$action" = disable ]; then # the target does not wait for its daemons; a pattern matches running units
  set -- 'ceph-*@*.service'
  for unit in $services; do
    set -- "$@" "${unit%.service}*.service"
  done
  systemctl stop "$@"
  exit 0
fi
for unit in $services; do
  if systemctl is-enabled --quiet "$unit" 2>/dev/null; then
    systemctl start "$unit"
  fi
done
