# Reboots this node cleanly, unless it has already rebooted or is shutting down.
# Argument: the ID of the boot to end.
set -eu
IFS= read -r boot
if [ "$(cat /proc/sys/kernel/random/boot_id)" = "$boot" ] && [ "$(systemctl is-system-running || true)" != stopping ]; then
  systemctl reboot
fi
