#!/bin/sh
# The guard runs in a node's installer and gets the boot server's permission before any write.
#
#   guard.sh fetch URL FILE   downloads a file; a refusal reboots the node
#   guard.sh begin            prints the devices to install on, one per line; a refusal reboots the node
#   guard.sh keys ROOT        generates host keys before done, for a template that signs them
#   guard.sh done ROOT        completes the system under ROOT and the boot order; reports its keys
#   guard.sh failed REASON    reports a failure; before begin, the node reboots into its old system
#
# Every command keeps retrying while the server is unreachable. Before asking for permission, begin
# checks the prerequisites of all commands: see check_installer, check_kickstart and list_obstacles.
# If begin fails after the server has admitted it, the node halts.
# shellcheck disable=SC2013,SC2046,SC2086 # lists of devices and parameters are split on purpose
set -u
set -f
LC_ALL=C
export LC_ALL

top=${LIFECYCLE_GUARD_TOP-} # replaces / in tests
state=$top/tmp/lifecycle
efivars=$top/sys/firmware/efi/efivars
efi_global=8be4df61-93ca-11d2-aa0d-00e098032b8c

say() { printf 'guard: %s\n' "$*" >&2; }

# restart never returns, because some installers continue after a script has failed.
restart() {
	say "$*; rebooting"
	sleep 5 # let an operator at the console read the message
	while :; do
		reboot -f >&2
		echo b >"$top/proc/sysrq-trigger"
		sleep 10
	done
}

# values KEY FILE prints the value of each line "KEY VALUE".
values() { sed -n "s/^$1 //p" "$2"; }

contains() { printf '%s\n' "$1" | grep -Fqx -e "$2"; }

has() { command -v "$1" >/dev/null; }

# identify saves the URL, the ticket and a new secret, once per boot.
identify() {
	[ ! -s "$state/identity" ] || return 0
	url='' ticket=''
	for word in $(cat "$top/proc/cmdline"); do
		case $word in
		lifecycle.url=*) url=${word#*=} ;;
		lifecycle.ticket=*) ticket=${word#*=} ;;
		esac
	done
	secret=$(cat "$top/proc/sys/kernel/random/uuid")$(cat "$top/proc/sys/kernel/random/uuid")
	[ -n "$url" ] && [ -n "$ticket" ] && [ -n "$secret" ] || return 1
	mkdir -p "$state" && chmod 700 "$state" && echo "$url" >"$state/url" &&
		printf 'ticket %s\nsecret %s\n' "$ticket" "$secret" >"$state/identity"
}

# request URL FILE [CURL OPTION]... saves the response in FILE. It returns 1 if the server refuses.
request() {
	address=$1 file=$2
	shift 2
	while :; do
		status=$(curl -sS --noproxy '*' -g --connect-timeout 20 --speed-limit 1 --speed-time 60 \
			-o "$file" -w '%{http_code}' "$@" "$address") || status=none
		case $status in
		200) return 0 ;;
		400 | 403 | 409)
			say "refused: $(cat "$file")"
			return 1
			;;
		esac
		say "waiting for $address (status: $status)"
		sleep 3
	done
}

# post NAME sends the identity and the file NAME to /boot/NAME, and leaves the response in NAME.response.
post() {
	cat "$state/identity" "$state/$1" >"$state/request" &&
		request "$(cat "$state/url")/boot/$1" "$state/$1.response" --data-binary "@$state/request"
}

# decline REASON ends the order instead of asking to begin, so the run fails with the node intact.
decline() {
	say "$*"
	if identify && { printf '%s ' problem $1 && echo; } >"$state/begin"; then
		if has curl; then
			post begin
		else
			wget -qO- --post-data "$(cat "$state/identity" "$state/begin")" "$(cat "$state/url")/boot/begin" >&2
		fi
	fi
	restart 'nothing was written'
}

# column NAME DEVICE prints a column of lsblk, or "-" if it is empty.
column() {
	value=$(lsblk -dnbo "$1" "$2" | sed 's/^ *//; s/ *$//')
	printf '%s\n' "${value:--}"
}

list_all_disks() { lsblk -dnpo NAME,TYPE | sed -n '/^\/dev\/z*ram/d; s/  *disk *$//p'; }

# list_disks omits read-only and empty devices, as the plan does. Such a device can share a serial
# number with a real disk, as mmcblk0boot0 does.
list_disks() {
	for name in $(list_all_disks); do
		[ "$(column RO "$name")" = 1 ] || [ "$(column SIZE "$name")" = 0 ] || echo "$name"
	done
}

describe() { printf 'disk %s %s %s %s\n' "$1" "$(column SIZE "$1")" "$(column WWN "$1")" "$(column SERIAL "$1")"; }

# list_stack DISK... prints the disks, their partitions, and the arrays and volumes on them. Each
# device comes before the devices below it.
list_stack() { for base; do lsblk -alnpo NAME "$base"; done | sed -n '1!G; h; $p'; }

# abort handles failures after the server has handed out the devices. It neither returns nor
# reboots: the run removes the node from the cluster, so the old system must not start again by
# itself.
abort() {
	report_failure "$*"
	say 'halted; rebuild the node as a dead one, and do not boot the old system'
	while :; do sleep 3600; done
}

# clear_disks stops the arrays and volumes that the installer has assembled on the planned disks,
# and removes all signatures. A device that also spans a kept disk is stopped, but not written to.
clear_disks() {
	result=0
	for device in $(list_stack $planned); do
		contains "$(list_stack $planned)" "$device" || continue # listed twice, and already removed
		swapoff "$device" 2>/dev/null
		case $device in
		/dev/md* | /dev/mapper/* | /dev/dm-*) contains "$kept_stack" "$device" || wipefs -a "$device" ;;
		*) continue ;;
		esac
		case $device in
		/dev/md*p[0-9]*) ;; # disappears with its array
		/dev/md*) mdadm --stop "$device" ;;
		*) dmsetup remove --retry "$device" ;;
		esac
	done
	for device in $(list_stack $planned); do
		case $device in
		/dev/md* | /dev/mapper/* | /dev/dm-*) return 1 ;;
		esac
		wipefs -a "$device" || result=1
	done
	return $result
}

# read_boot_order prints the entry numbers in the UEFI BootOrder, one per line. It uses efivarfs
# because efibootmgr may be missing. Each efivarfs file starts with four bytes of attributes.
read_boot_order() {
	od -An -v -tx2 "$efivars/BootOrder-$efi_global" | tr a-f A-F | tr -s ' ' '\n' | sed 1,3d
}

# write_boot_order NUMBER... uses dd, because efivarfs requires a single write per variable.
write_boot_order() {
	bytes='\0007\0000\0000\0000' # non-volatile, and visible at boot time and later
	for number; do bytes=$bytes$(printf '\\0%03o\\0%03o' $((0x$number % 256)) $((0x$number / 256))); done
	printf '%b' "$bytes" >"$state/BootOrder" && dd if="$state/BootOrder" of="$efivars/BootOrder-$efi_global" bs=4096
}

# list_boot_entries DISK... prints the numbers of the boot entries for the disks' GPT partitions. An
# entry contains the partition's GUID, with three fields byte-swapped, followed by 02 02.
list_boot_entries() {
	guids=$(for device in $(list_stack "$@"); do column PARTUUID "$device"; done |
		sed -n 's/^\(..\)\(..\)\(..\)\(..\)-\(..\)\(..\)-\(..\)\(..\)-\(....-.*\)/\4\3\2\1\6\5\8\7\90202/p' | tr -d -)
	[ -n "$guids" ] || return 0
	set +f
	for file in "$efivars"/Boot[0-9A-F][0-9A-F][0-9A-F][0-9A-F]-"$efi_global"; do
		number=${file##*/Boot}
		if od -An -v -tx1 "$file" | tr -d ' \n' | grep -Fqi -e "$guids"; then echo "${number%%-*}"; fi
	done
	set -f
}

save_boot_order() {
	[ -e "$efivars/BootOrder-$efi_global" ] || return 0
	read_boot_order >"$state/boot-order" && [ -s "$state/boot-order" ] &&
		list_boot_entries $planned >"$state/old-entries"
}

# restore_boot_order moves the new system's entries to the position of the old system's first entry,
# or to the end if it had none. Installers put their entries first or leave them out of the order,
# which would stop the node from booting from the network or from its disk, respectively.
restore_boot_order() {
	[ -s "$state/boot-order" ] || return 0
	udevadm settle
	old=$(cat "$state/old-entries")
	new=$(list_boot_entries $(cat "$state/devices"))
	if [ -z "$new" ]; then
		say 'the new system has no UEFI boot entry: the firmware must find it by itself'
		return 0
	fi
	wanted=''
	for number in $(
		for saved in $(cat "$state/boot-order"); do
			if contains "$old" "$saved"; then echo "$new"; elif ! contains "$new" "$saved"; then echo "$saved"; fi
		done
		echo "$new"
		for added in $(read_boot_order); do contains "$old" "$added" || echo "$added"; done
	); do
		contains "$wanted" "$number" || wanted=$(printf '%s\n' $wanted "$number")
	done
	[ "$(read_boot_order)" = "$wanted" ] || write_boot_order $wanted
	[ "$(read_boot_order)" = "$wanted" ]
}

has_efi_variables() (
	set +f
	set -- "$efivars"/*
	[ -e "$1" ]
)

# check_installer declines the order unless the installer has everything that the guard needs.
# udevadm and reboot are optional.
check_installer() {
	tools='cat sed grep tr mkdir chmod rm sleep sync curl lsblk blockdev wipefs' missing=''
	has chroot || tools="$tools ssh-keygen" # with chroot, the new system's ssh-keygen is used
	[ ! -d "$top/sys/firmware/efi" ] || tools="$tools od dd"
	for tool in $tools; do has "$tool" || missing="$missing $tool"; done
	[ -z "$missing" ] || decline "the installer is missing these programs:$missing"
	lsblk -alnpbo NAME,TYPE,RO,SIZE,WWN,SERIAL,PARTUUID,MOUNTPOINT >/dev/null ||
		decline "the installer's lsblk fails, or is not that of util-linux"

	[ -d "$top/sys/firmware/efi" ] || return 0
	has_efi_variables || mount -t efivarfs efivarfs "$efivars" || decline 'the installer cannot mount efivarfs'
	[ -e "$efivars/BootOrder-$efi_global" ] || return 0
	[ -n "$(read_boot_order)" ] || decline "the installer cannot read UEFI's boot order"
	[ -w "$efivars/BootOrder-$efi_global" ] || decline "the installer's efivarfs is read-only"
}

# check_kickstart declines the order if Anaconda would reject its kickstart, whose commands it parses
# only after %pre has erased the disks (anaconda, pyanaconda/kickstart.py). Included files are not
# read, because %pre may write them later. RHEL 7, with Python 2, is not checked.
check_kickstart() {
	python=$top/usr/libexec/platform-python # RHEL 8 has no python3 in its PATH
	has "$python" || python=python3
	[ -e "$top/run/install/ks.cfg" ] && has "$python" || return 0
	problem=$(PYTHONIOENCODING=utf-8 "$python" -W ignore -c '
import sys
if sys.version_info.major < 3:
    sys.exit()
from pykickstart.parser import KickstartParser
from pykickstart.version import makeVersion
try:
    from pyanaconda.core.kickstart import VERSION
    syntax = makeVersion(VERSION)  # on RHEL 8, the default is the syntax of Fedora
except ImportError:
    syntax = makeVersion()
try:
    KickstartParser(syntax, followIncludes=False).readKickstart(sys.argv[1])
except Exception as error:
    sys.exit(str(error))
' "$top/run/install/ks.cfg" 2>&1) || decline "the kickstart cannot be parsed; correct its template: $problem"
}

# list_obstacles DISK prints the reasons why clear_disks would fail on the disk. They are only
# reported here, because only the server knows whether the disk will be erased.
list_obstacles() {
	lsblk -alnpo NAME,MOUNTPOINT "$1" | while read -r device target; do
		case $device in
		/dev/md*) has mdadm || echo "obstacle $1 the installer needs mdadm to stop $device" ;;
		/dev/mapper/* | /dev/dm-*) has dmsetup || echo "obstacle $1 the installer needs dmsetup to remove $device" ;;
		esac
		case $target in
		/*) echo "obstacle $1 the installer has mounted $device at $target" ;;
		?*) has swapoff || echo "obstacle $1 the installer needs swapoff to release $device" ;;
		esac
	done
}

begin() {
	if [ -s "$state/devices" ]; then # a second call must not erase the new partitions
		cat "$state/devices"
		return
	fi
	[ -s "$state/begin" ] || { check_installer; check_kickstart; } >&2
	identify || restart 'the kernel command line has no lifecycle.url and lifecycle.ticket'
	udevadm settle >&2
	[ -s "$state/begin" ] || {
		echo "uuid $(cat "$top/sys/class/dmi/id/product_uuid")"
		for disk in $(list_disks); do
			describe "$disk"
			list_obstacles "$disk"
		done
	} >"$state/begin"
	post begin || restart 'nothing was written'

	planned=$(values erase "$state/begin.response")
	[ -n "$planned" ] || abort 'the response names no device; nothing was written'
	for disk in $planned; do
		contains "$(cat "$state/begin")" "$(describe "$disk")" ||
			abort "$disk is not the disk that was shown; nothing was written"
	done

	kept_stack=$(for disk in $(list_all_disks); do contains "$planned" "$disk" || list_stack "$disk"; done)
	planned_stack=$(list_stack $planned)
	for device in $kept_stack; do
		contains "$planned_stack" "$device" || blockdev --setro "$device" >&2 ||
			[ "$(column SIZE "$device")" = 0 ] || # a drive without a medium, or an inactive array
			abort "$device cannot be made read-only; nothing was written"
	done

	save_boot_order || abort "UEFI's boot order cannot be read; nothing was written"

	tries=1
	until clear_disks >&2; do # udev may assemble an array again
		[ $tries -lt 3 ] || abort 'the old arrays, volumes or signatures of the planned disks cannot be removed'
		tries=$((tries + 1))
		udevadm settle >&2
	done
	udevadm settle >&2
	echo "$planned" >"$state/devices"
	echo "$planned"
}

# make_host_keys ROOT replaces the image's host keys, once, and removes their certificates. sshd
# still starts if a HostCertificate file is missing. The private keys never leave the node. Clients
# prefer the two key types generated here to any that the first boot adds.
make_host_keys() {
	[ -n "$1" ] && [ ! -e "$state/keys" ] || return 0
	for type in ed25519 ecdsa rsa dsa; do
		key=$1/etc/ssh/ssh_host_${type}_key
		rm -f "$key" "$key.pub" "$key-cert.pub" || return
	done
	for type in ed25519 ecdsa; do # FIPS mode has no ed25519
		if has ssh-keygen; then
			ssh-keygen -q -t $type -N '' -C '' -f "$1/etc/ssh/ssh_host_${type}_key"
		else
			chroot "$1" ssh-keygen -q -t $type -N '' -C '' -f "/etc/ssh/ssh_host_${type}_key"
		fi
	done
	[ -s "$1/etc/ssh/ssh_host_ed25519_key" ] || [ -s "$1/etc/ssh/ssh_host_ecdsa_key" ] || return
	if [ -d "$1/etc/cloud" ]; then
		mkdir -p "$1/etc/cloud/cloud.cfg.d" || return
		echo 'ssh_deletekeys: false' >"$1/etc/cloud/cloud.cfg.d/99-lifecycle.cfg" || return
	fi
	: >"$state/keys"
}

# complete_system ROOT writes the keys and the installation stamp. If ROOT is /, the new system is
# already running, so it keeps the host keys that its sshd has loaded.
complete_system() {
	root=${1%/} response=$state/begin.response
	[ -d "$root/etc/ssh" ] || return
	mkdir -p "$root/var/lib/lifecycle" "$root/root/.ssh" && chmod 700 "$root/root/.ssh" || return
	{ echo && values authorized-key "$response"; } >>"$root/root/.ssh/authorized_keys" || return
	chmod 600 "$root/root/.ssh/authorized_keys" || return
	make_host_keys "$root" >&2 || return
	keys=$(for type in ed25519 ecdsa rsa; do
		sed 's/^/hostkey /' "$root/etc/ssh/ssh_host_${type}_key.pub" 2>/dev/null
	done)
	[ -n "$keys" ] || return

	# With SELinux, sshd cannot read mislabeled keys. A failure is not fatal, because Anaconda
	# relabels the new system too. The stamp inherits the label of its directory.
	if [ -x "$root/usr/sbin/restorecon" ]; then
		chroot "$root/" /usr/sbin/restorecon -i -R /root/.ssh /etc/ssh /etc/cloud /var/lib/lifecycle >&2 ||
			say 'restorecon failed: the SSH keys may have the wrong SELinux labels'
	fi

	# Create the stamp last, because any newer file counts as changed since the installation.
	rm -f "$root/var/lib/lifecycle/installed" || return
	printf '%s\n' "$(values order "$response")" "$(values image-path "$response")" "$(values image-version "$response")" \
		>"$root/var/lib/lifecycle/installed" || return
	sync && echo "$keys" >"$state/done"
}

check_begun() {
	[ ! -s "$state/devices" ] || return 0
	say 'begin has not succeeded'
	return 1
}

report_done() {
	if ! restore_boot_order >&2; then
		report_failure "the firmware does not take the boot order: unlock it, or let the template make no UEFI entry"
		return 1
	fi
	if [ ! -s "$state/done" ] && ! complete_system "$1"; then # a second call repeats the report
		report_failure "the stamp and the SSH keys cannot be written below $1"
		return 1
	fi
	post 'done'
}

report_failure() {
	say "failed: $*"
	echo "reason $(printf '%s' "$*" | tr '\n' ' ')" >"$state/failed" && post failed
}

case ${1-}:$# in
fetch:3)
	has curl || check_installer >&2
	request "$2" "$3" || restart "$2 is refused"
	;;
begin:1) begin ;;
keys:2) check_begun && make_host_keys "${2%/}" >&2 ;;
done:2) check_begun && report_done "${2:?}" ;;
failed:*)
	shift
	[ -s "$state/begin" ] || decline "$*"
	restore_boot_order >&2 # the next attempt must also boot from the network first
	report_failure "$*"
	;;
*)
	say 'usage: guard.sh fetch URL FILE | begin | keys ROOT | done ROOT | failed REASON'
	exit 2
	;;
esac
