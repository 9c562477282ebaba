# Reads the records that run.sh writes. Changes nothing. Input: the action's directory, the key, the tail's size.
# The first line of output says whether the action is running under any key, and describes this key's last attempt: its
# number, its exit status or -1, and whether the node has restarted since. The tail of the attempt's output follows.
set -eu
IFS= read -r dir
IFS= read -r key
IFS= read -r bytes
now=$(cat /proc/sys/kernel/random/boot_id)
running=false
for record in "$dir"/*; do
  if [ -s "$record/started" ] && [ ! -s "$record/status" ]; then
    read -r boot pid <"$record/started"
    if [ "$boot" = "$now" ] && kill -0 "$pid" 2>/dev/null; then running=true; fi
  fi
done
number=0
while [ -d "$dir/$key.$((number + 1))" ]; do number=$((number + 1)); done
record=$dir/$key.$number status=-1 boot=$now restarted=false
[ ! -s "$record/status" ] || read -r status <"$record/status" || status=-1
[ ! -s "$record/started" ] || read -r boot pid <"$record/started"
[ "$boot" = "$now" ] || restarted=true
echo "$running $number $status $restarted"
[ ! -e "$record/output" ] || tail -c "$bytes" "$record/output"
