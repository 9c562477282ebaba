IFS= read -r boot
IFS= read -r override
IFS= read -r deadline || deadline=
[ "$(cat /proc/sys/kernel/random/boot_id)" = "$boot" ] || exit 0
# While a delay inhibitor, such as the kubelet's, holds up a shutdown, only logind knows of it, and refuses a second one.
[ "$(busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager \
  PreparingForShutdown 2>/dev/null)" != 'b true' ] || exit 0
[ "$(systemctl is-system-running)" != stopping ] || exit 0
if [ -n "$deadline" ]; then
  read -r uptime _ </proc/uptime
  [ "${uptime%.*}" -le "$deadline" ] || { echo 'the command has expired' >&2; exit 75; }
fi
