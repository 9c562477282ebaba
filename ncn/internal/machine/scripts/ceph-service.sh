# Stops Ceph's daemons on this node and what else uses their file systems, or starts them. Arguments: disable or enable, then the
# other services in one line.
set -euf
IFS= read -r action
IFS= read -r services || services=
systemctl "$action" --now ceph.target
if [ "$action" = disable ]; then # the target does not wait for its daemons; a pattern means the units that run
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
