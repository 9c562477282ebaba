# Makes wipe-start.sh reject earlier owners of a run as "stale". Arguments: run, epoch.
set -eu
umask 077
IFS= read -r run
IFS= read -r epoch
dir=/run/lifecycle/wipe/$run
mkdir -p "$dir"
if [ -e "$dir/epoch" ] && [ "$(cat "$dir/epoch")" -gt "$epoch" ]; then
  exit 0
fi
printf '%s\n' "$epoch" >"$dir/epoch"
