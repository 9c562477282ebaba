# Mounts a file system if necessary, and adds it to fstab unless its mount point is already listed there.
# Arguments: the mount point, the UUID or "-" for a share, the source, the type, the options, the line for fstab.
set -eu
IFS= read -r target
IFS= read -r uuid
IFS= read -r source
IFS= read -r type
IFS= read -r options
IFS= read -r entry
add_entry() { printf '\n%s\n' "$entry" >>/etc/fstab; sync -d /etc/fstab; }
if [ "$uuid" = - ]; then
  # Any access to the mount point can hang with its server, and then only SIGKILL ends it.
  bounded() { timeout -s KILL 60 "$@"; }
  # The entry of the new system wins. Ours is added last, because one that fails could stop the next boot.
  if bounded findmnt --fstab --mountpoint "$target" >/dev/null 2>&1; then
    set -- --target "$target"
    add_entry() { :; }
  else
    set -- -t "$type" -o "$options" "$source" "$target"
  fi
  is_mounted() { bounded findmnt --mountpoint "$target" >/dev/null; }
  is_mounted || { bounded mkdir -p "$target" && bounded mount "$@" && is_mounted; } || { # with bg, mount never fails
    printf 'check that the image has an NFS client, and that the server of %s responds\n' "$target" >&2
    exit 65
  }
  add_entry
  exit
fi
if ! findmnt --mountpoint "$target" >/dev/null; then
  mkdir -p "$target"
  mount -t "$type" -o "$options" "$source" "$target"
fi
# With nofail, mount succeeds without a device.
if [ -z "$uuid" ] || [ "$(findmnt -no UUID --mountpoint "$target" | tail -n 1)" != "$uuid" ]; then
  printf '%s does not have the file system %s\n' "$target" "$uuid" >&2
  exit 65
fi
findmnt --fstab --mountpoint "$target" >/dev/null 2>&1 || add_entry
