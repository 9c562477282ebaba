# Prints the progress of a run's wipe on this boot. Arguments: run, identity file. Changes nothing.
set -eu
IFS= read -r run
IFS= read -r identity
dir=/run/lifecycle/wipe/$run
printf 'xname %s\n' "$(cat "$identity")"
printf 'uuid %s\n' "$(cat /sys/class/dmi/id/product_uuid)"
printf 'boot %s\n' "$(cat /proc/sys/kernel/random/boot_id)"
if ! [ -e "$dir/token" ]; then
  printf 'absent\n'
  exit 0
fi
if [ -e "$dir/state" ]; then
  # Check whether the process is alive before reading its state, so that its last writes are not missed.
  alive=
  read -r _ pid <"$dir/state" || pid=
  if [ -n "$pid" ] && kill -0 "$pid" 2>/dev/null; then
    alive=yes
  fi
  cat "$dir/state"
  [ -z "$alive" ] || printf 'alive\n'
fi
printf 'end\n'
