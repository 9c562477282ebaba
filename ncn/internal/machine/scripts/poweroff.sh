# Shuts this node down cleanly, unless it has booted again, or a shutdown has begun.
# Argument: the ID of the boot to end.
set -eu
IFS= read -r boot
if [ "$(cat /proc/sys/kernel/random/boot_id)" = "$boot" ] && [ "$(systemctl is-system-running || true)" != stopping ]; then
  systemctl poweroff
fi
