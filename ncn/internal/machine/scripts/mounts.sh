# Lists the mounted file systems, the entries of fstab, and the content that disks.sh does not show.
# Changes nothing. findmnt escapes blanks as \x20.
#   mounted TARGET DEVICE ROOT UUID TYPE OPTIONS     ROOT is the mounted directory of the file system
#   fstab TARGET SOURCE OPTIONS                      an entry for a block device, or a bind mount
#   share TARGET TYPE [SOURCE [OPTIONS]]             any other entry, or a bind mount; OPTIONS if it can be carried over
#   device DEVICE KERNELNAME UUID PARTUUID PARTTYPE
#   group GROUP COUNT                                a volume group, and the number of its volumes
#   volume GROUP NAME UUID BYTES ROLE LAYOUT         a logical volume, active or not
#   btrfs PATH                                       a device or the RAID level of a mounted btrfs, below /sys/fs/btrfs
#   subvolume DEVICE ID PATH                         of a mounted btrfs, except read-only snapshots; "- /" if unknown
#   key CONTAINER DEVICE FILE                        a key or header of crypttab, and the device that stores it
set -eu
mounted=$(findmnt -rvno TARGET,SOURCE,FSROOT,UUID,FSTYPE,OPTIONS)
printf '%s\n' "$mounted" | while IFS= read -r line; do
  case $line in *' /dev/'*) printf 'mounted %s\n' "$line" ;; esac
done
unescape() { env printf %b "$1"; } # the printf of dash does not know \x20
# Succeeds unless a mount would hide local files. It leaves a listed mount point alone, because its server may hang.
hides_nothing() {
  printf '%s\n' "$mounted" | cut -d ' ' -f 1 | grep -qxF -- "${1%/}" ||
    timeout -s KILL 10 sh -c 'findmnt --mountpoint "$1" || [ -z "$(ls -A "$1")" ]' sh "$(unescape "$1")" >/dev/null 2>&1
}
{ findmnt --fstab -rno TARGET,SOURCE,FSTYPE,OPTIONS || true; } | while read -r target source type options; do
  case "$type $source" in
  'fuse '* | fuse.*) ;;
  *' /dev/'* | *' UUID='* | *' LABEL='* | *' PARTUUID='* | *' PARTLABEL='* | *' ID='*) type=device ;;
  esac
  case ,$options, in *,bind,* | *,rbind,*) type=bind ;; esac
  case $type in device | bind) printf 'fstab %s\n' "$target $source${options:+ $options}" ;; esac
  case ,$options, in *,x-systemd.automount,*) ;; *,noauto,*) continue ;; esac # systemd.mount(5): automount wins
  case $type:,$options in
  device:* | zfs:* | swap:* | ignore:* | overlay:* | *tmpfs:* | ramfs:* | hugetlbfs:* | proc:* | sysfs:* | devpts:*) ;;
  cgroup*:* | bpf:* | debugfs:* | tracefs:* | securityfs:* | configfs:* | efivarfs:* | selinuxfs:* | pstore:*) ;;
  mqueue:* | binfmt_misc:* | fusectl:* | rpc_pipefs:* | nfsd:* | autofs:* | resctrl:* | cpuset:* | xenfs:* | usbfs:*) ;;
  nfs*:*,pass*) printf 'share %s %s\n' "$target" "$type" ;;
  nfs:* | nfs4:* | bind:*)
    hides_nothing "$target" && options=" $options" || options=
    printf 'share %s\n' "$target $type $source$options"
    ;;
  *) printf 'share %s %s\n' "$target" "$type" ;; # the source and the options can hold a password
  esac
done
lsblk -rnpo NAME,KNAME,UUID,PARTUUID,PARTTYPE | while IFS= read -r line; do printf 'device %s\n' "$line"; done
# Ignoring a failure is safe, because a group that LVM does not report is treated as data.
report() { "$@" --readonly --noheadings --separator ' ' --units b --nosuffix 2>/dev/null || true; }
report vgs -o vg_name,lv_count | while read -r line; do printf 'group %s\n' "$line"; done
report lvs --all -o vg_name,lv_name,lv_uuid,lv_size,lv_role,lv_layout | while read -r line; do printf 'volume %s\n' "$line"; done
for entry in /sys/fs/btrfs/*/devices/* /sys/fs/btrfs/*/allocation/data/raid*; do
  [ ! -e "$entry" ] || printf 'btrfs %s\n' "${entry#/sys/fs/btrfs/}"
done
list_subvolumes() { timeout -s KILL 60 btrfs subvolume list "$@" 2>/dev/null; }
printf '%s\n' "$mounted" | awk '/ btrfs [^ ]*$/ && !seen[$2]++ { print $1, $2 }' | while read -r at device; do
  at=$(unescape "$at")
  if snapshots=$(list_subvolumes -rs "$at") && all=$(list_subvolumes -a "$at"); then
    printf '%s\n' "$snapshots" "$all" | awk -v device="$device" '$5 == "cgen" { skip[$2] = 1 } { id = $2 }
      !skip[id] && sub(/^ID [0-9]+ gen [0-9]+ top level [1-9][0-9]* path (<FS_TREE>\/)?/, "") { print "subvolume", device, id, $0 }'
  else
    printf 'subvolume %s - /\n' "$device"
  fi
done
[ -e /etc/crypttab ] || exit 0
while read -r name source key options || [ -n "$name" ]; do
  case $name in '' | '#'*) continue ;; esac
  case ,$options, in *,swap,* | *,tmp,* | *,tmp=*) continue ;; esac
  case $key in '' | - | none) key=/etc/cryptsetup-keys.d/$name.key ;; esac
  header=
  case ,$options in *,header=*) header=${options#*header=} ;; esac
  container=$(findfs "$source" 2>/dev/null) && container=$(readlink -e "$container") || container=$source
  for file in "$key" "${header%%,*}"; do
    case $file in /*) file=$(printf '%s\n' "$file" | sed 's/\\040/ /g') ;; *) continue ;; esac
    [ -f "$file" ] || continue
    printf 'key %s %s %s\n' "$container" "$(findmnt -rvno SOURCE -T "$file" | tail -n 1)" "$(readlink -e "$file")"
  done
done </etc/crypttab
