# Mounts a file system if necessary, and adds it to fstab unless its mount point is already listed there.
# Arguments: the mount point, the UUID, the source, the type, the options, the line for fstab.
set -eu
IFS= read -r target
IFS= read -r uuid
IFS= read -r source
IFS= read -r type
IFS= read -r options
IFS= read -r entry
if ! findmnt --mountpoint "$target" >/dev/null; then
  mkdir -p "$target"
  mount -t "$type" -o "$options" "$source" "$target"
fi
# With nofail, mount succeeds without a device.
if [ -z "$uuid" ] || [ "$(findmnt -no UUID --mountpoint "$target" | tail -n 1)" != "$uuid" ]; then
  printf '%s does not have the file system %s\n' "$target" "$uuid" >&2
  exit 65
fi
if ! findmnt --fstab --mountpoint "$target" >/dev/null 2>&1; then
  printf '\n%s\n' "$entry" >>/etc/fstab
  sync /etc/fstab
fi
