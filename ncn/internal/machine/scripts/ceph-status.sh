# Prints Ceph's health and the host's OSDs, followed by whichever of these words apply. Changes nothing.
#   stoppable   Ceph can tolerate losing the host's monitor and OSDs
#   blamed      a health check names the host or its OSDs, other than in a crash report
#   crashed     crash reports are causing a warning
#   noout       the host has the noout flag
#   up          the host's monitor and OSDs are all running
# Argument: the host.
set -eu
IFS= read -r host
health=$(ceph health detail)
printf 'health %s\n' "${health%%
*}"
printf '%s\n' "$health" | grep '^    host .* is down$' || true
osds=$(ceph osd ls-tree "$host")
printf 'osds %s\n' "$(printf '%s' "$osds" | tr '\n' ' ')"
if ceph mon ok-to-stop "$host" >/dev/null 2>&1; then
  if [ -z "$osds" ] || ceph osd ok-to-stop $osds >/dev/null 2>&1; then
    printf 'stoppable\n'
  fi
fi
faults=$(printf '%s\n' "$health" | grep -v ' crashed .*on host ')
for name in "$host" $osds; do
  case "$faults " in
  *"$host"[!0-9a-z-]* | *"osd.$name"[!0-9]*)
    printf 'blamed\n'
    break
    ;;
  esac
done
case $health in
*"] RECENT_CRASH: "* | *"] RECENT_MGR_MODULE_CRASH: "*) printf 'crashed\n' ;;
esac
case $health in
*"host $host has flags"*noout*) printf 'noout\n' ;;
esac
case $health in
*"
    mon.$host (rank "*" is down"*) exit 0 ;;
esac
map=$(ceph osd dump)
for osd in $osds; do
  case $map in
  *"
osd.$osd up "*) ;;
  *) exit 0 ;;
  esac
done
printf 'up\n'
