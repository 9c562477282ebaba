# Starts etcd without its old data, on a master that was removed from the cluster and added back but not reinstalled.
# Repeating the script in the same run erases nothing, because the member may have voted in the meantime.
# Arguments: the machine's xname, DMI UUID and boot ID; the run; the identity file.
set -eu
IFS= read -r xname
IFS= read -r uuid
IFS= read -r boot
IFS= read -r run
IFS= read -r identity
if [ "$(cat "$identity") $(cat /sys/class/dmi/id/product_uuid) $(cat /proc/sys/kernel/random/boot_id)" != "$xname $uuid $boot" ]; then
  printf 'this is another machine, or another boot, than the plan is for\n' >&2
  exit 65
fi
systemctl disable --now etcd.service
mark=/run/lifecycle/etcd/$run
if ! [ -e "$mark" ]; then
  rm -rf /var/lib/etcd/member
  mkdir -p "$mark"
fi
unit=/etc/systemd/system/etcd.service
while IFS= read -r line || [ -n "$line" ]; do
  case $line in
  *'--initial-cluster-state new'*) line="${line%%--initial-cluster-state new*}--initial-cluster-state existing${line#*--initial-cluster-state new}" ;;
  esac
  printf '%s\n' "$line"
done <"$unit" >"$unit.new"
mv "$unit.new" "$unit"
systemctl daemon-reload
systemctl enable --now etcd.service
