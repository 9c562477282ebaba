# Prints the lines of inspect.sh that identify a machine and its boot. Starts no process, and changes nothing.
# Optional argument: the identity file.
set -eu
. print-line.sh
IFS= read -r identity || identity=
[ ! -e "$identity" ] || print_line xname "$identity"
[ ! -e /sys/class/dmi/id/product_uuid ] || print_line uuid /sys/class/dmi/id/product_uuid
print_line boot /proc/sys/kernel/random/boot_id
[ ! -e /proc/sys/kernel/hostname ] || print_line hostname /proc/sys/kernel/hostname
