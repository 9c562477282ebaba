#!/bin/sh
# Replaces the commands with which the guard touches a machine. The name of the symbolic link selects
# the command, and each call is appended to the file "log".
#
# Each line of the file "devices" is a device as lsblk of util-linux lists it, parents first:
# NAME TYPE DISK SIZE WWN SERIAL. A device on two disks has two lines. The file "read-only" lists
# the devices that start out read-only. "partitions" has lines NAME PARTUUID, and "mounts" has
# lines NAME MOUNTPOINT.
cd "$LIFECYCLE_GUARD_TOP" || exit
name=${0##*/}
for last; do :; done
case $name in lsblk | sleep | udevadm | swapoff) ;; *) echo "$name $*" >>log ;; esac
read -r failing <failing
[ "$name $last" != "$failing" ] || exit 1

# look_up FILE prints the value of $device, and fails if the device is not listed. It uses only
# builtins, because the tests run this script thousands of times.
look_up() {
	[ -e "$1" ] || return 1
	while read -r key value; do
		[ "$key" = "$device" ] && echo "$value" && return
	done <"$1"
	return 1
}

case $name in
lsblk)
	while read -r device type disk size wwn serial; do
		case "$1 $2 $last" in
		"-dnpo NAME,TYPE "*) [ "$device" != "$disk" ] || printf '%-12s %s\n' "$device" "$type" ;;
		"-alnpo NAME $disk") echo "$device" ;;
		"-alnpo NAME,MOUNTPOINT $disk") printf '%s ' "$device"; look_up mounts || echo ;;
		"-dnbo SIZE $device") printf '%8s\n' "$size" ;;
		"-dnbo RO $device") if look_up read-only >/dev/null; then echo ' 1'; else echo ' 0'; fi ;;
		"-dnbo PARTUUID $device") look_up partitions || : ;;
		"-dnbo WWN $device") echo "${wwn#-}" ;;
		"-dnbo SERIAL $device") echo "${serial#-}" ;;
		esac
	done <devices
	;;
mdadm | dmsetup)
	sed "\\,^$last ,d" devices >devices.new && cat devices.new >devices
	;;
ssh-keygen)
	echo private >"$last" && echo "ssh-$3 AAAA$3 " >"$last.pub"
	;;
sleep) # two long sleeps count as an endless wait
	[ "$1" -ge 3600 ] || exit 0
	[ -e slept ] && echo halted >>log && kill "$PPID"
	: >slept
	;;
reboot)
	kill "$PPID"
	;;
esac
