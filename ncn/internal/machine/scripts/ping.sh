# Prints the two lines of inspect.sh that identify a running system. Starts no process, and changes nothing.
set -eu
read -r boot </proc/sys/kernel/random/boot_id
printf 'boot %s\n' "$boot"
if [ -e /proc/sys/kernel/hostname ]; then
  read -r name </proc/sys/kernel/hostname
  printf 'hostname %s\n' "$name"
fi
