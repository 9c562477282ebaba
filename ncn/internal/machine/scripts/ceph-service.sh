# Stops Ceph's daemons on this node and what else uses their file systems, or starts them. Argument: disable or enable.
set -eu
IFS= read -r action
systemctl "$action" --now ceph.target
if [ "$action" = disable ]; then # the target does not wait for its daemons; a pattern means the units that run
  systemctl stop 'ceph-*@*.service' 'registry.container*.service' 'cray-sdu-rda*.service'
  exit 0
fi
for unit in registry.container.service cray-sdu-rda.service; do
  if systemctl is-enabled --quiet "$unit" 2>/dev/null; then
    systemctl start "$unit"
  fi
done
