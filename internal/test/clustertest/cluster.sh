#!/usr/bin/env bash
# Builds the software for the target vm-reboot and prints its directory: kernel, initrd and disk of a guest, and
# the control plane in bin/.
set -euo pipefail
cd "$(dirname "$0")"
. ./common.sh

pins+=(cloud-init=22.4. sudo=1.9.13)
guest+=(libpam-systemd dbus)
images=$cache/cluster-$(digest_files cluster.sh containerd.toml cluster-etc)
debian=$cache/cluster-debian-$(digest <<<"${pins[*]} ${guest[*]}")
begin_build

if [ ! -e "$debian" ]; then
  retry bootstrap_debian "$work/debian"
  check_versions "$work/debian" "${pins[@]}"
  mv "$work/debian" "$debian"
fi

root=$work/root
cp -a "$debian" "$root"
make_node "$root" cluster-etc
chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$(ls "$root/lib/modules")" >&2
cp "$root"/boot/vmlinuz-* "$work/images/kernel"
cp "$root/boot/initrd" "$work/images/initrd"
mke2fs -qF -t ext4 -d "$root" "$work/images/disk" 3G >/dev/null
end_build
