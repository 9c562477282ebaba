dd=$(command -v gnudd) || dd=dd # iflag=direct fails in the Rust dd of Ubuntu 26.04 (uutils/coreutils, issue 12085)
mib_of_zeros='30e14955ebf1352266dc2ff8067e68104607e750abb9d3b36582b8af909fcb58  -'
# Reads the first and last sectors directly from the device, because blkid reports an unreadable device as blank.
readable() {
  set -- "$1" $(blockdev --getss --getsize64 "$1") && [ $# -eq 3 ] &&
    "$dd" if="$1" of=/dev/null bs="$2" count=1 iflag=direct 2>/dev/null &&
    "$dd" if="$1" of=/dev/null bs="$2" count=1 iflag=direct skip=$(($3 / $2 - 1)) 2>/dev/null
}
find_tag() { blkid --probe --output value "$@" 2>/dev/null; }
signature() {
  readable "$1" || {
    printf 'unreadable\n'
    return
  }
  find_tag --match-tag TYPE --match-tag PTTYPE "$1" || [ $? -ne 8 ] || printf 'ambivalent\n'
}
tell() { [ $# -lt 3 ] || printf '%s\n' "$*"; }
lsblk --json --bytes --paths --output NAME,TYPE,SIZE,TRAN,WWN,SERIAL,MODEL,RO,MOUNTPOINT
for dev in $(lsblk --noheadings --list --paths --output NAME | sort -u); do
  found=$(signature "$dev")
  echo signature "$dev" $found
  case $found in
  '') [ "$("$dd" if="$dev" bs=1048576 count=1 iflag=direct 2>/dev/null | sha256sum)" = "$mib_of_zeros" ] || echo nonzero "$dev" ;;
  unreadable | gpt*) ;;
  LVM2_member*) tell owner "$dev" $(pvs --noheadings --options vg_name,pv_in_use "$dev" 2>/dev/null && echo -) ;;
  linux_raid_member*) tell owner "$dev" $(mdadm --examine --export "$dev" 2>/dev/null | grep '^MD_NAME=') ;;
  *) tell label "$dev" $(find_tag --match-tag LABEL "$dev") ;;
  esac
  case $dev in # lsblk reports nvme for network-attached disks too
  /dev/nvme*) tell transport "$dev" $(cat "/sys/class/block/${dev##*/}/device/transport" "/sys/class/block/${dev##*/}/device"/nvme*/transport 2>/dev/null) ;;
  esac
done
while read -r _ at type options _; do
  case "$type $at" in
  'overlay /var/lib/containerd' | 'overlay /var/lib/etcd') ;;
  *) continue ;;
  esac
  upper=${options#*upperdir=}
  printf 'overlay %s %s\n' "$at" "${upper%%,*}"
done </proc/mounts
