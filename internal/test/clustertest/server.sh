#!/usr/bin/env bash
# Turns the software of reinstall.sh into that of a server, and prints its directory. The files have the
# same names, and add UEFI, NVMe and RAID. Further files:
#   kubectl           for the other masters
#   control-plane/    for a kept disk: the programs and the container image of kubeadm's static pods
set -euo pipefail
cd "$(dirname "$0")"
plain=$(bash reinstall.sh)
. ./common.sh
. ./control-plane.sh
. ./guest.sh

host+=(ovmf ipxe mtools dosfstools)
server=(grub-efi-amd64 grub-pc-bin efibootmgr mdadm initramfs-tools grub-pc- tiny-initramfs-)
images=$cache/reinstall-server-$({ digest_control_plane server.sh && echo "$plain"; } | digest)
debian=$cache/reinstall-server-debian-$(digest <<<"$plain ${server[*]}")
begin_build
out=$work/images root=$work/root

if [ ! -e "$debian" ]; then
  mkdir -p "$root/etc/initramfs-tools/conf.d"
  tar -C "$root" -xf "$plain/base.tar.zst"
  printf '%s\n' MODULES=list COMPRESS=gzip COMPRESSLEVEL=1 RESUME=none >"$root/etc/initramfs-tools/conf.d/lab"
  add_packages "$root" "${server[@]}"
  mv "$root" "$debian"
fi
install_kubectl "$out"
cp "$plain"/{linux,initrd,id,id.pub} "$out/"
unsquashfs -quiet -no-progress -dest "$work/fai" "$plain/squashfs" >&2
cp -L /sbin/mkfs.vfat "$work/fai/sbin/"
mksquashfs "$work/fai" "$out/squashfs" -quiet -no-progress -no-xattrs -comp lz4 >&2

cp -a "$debian" "$root"
version=$(ls "$root/lib/modules")
printf '%s\n' nvme virtio_pci virtio_scsi sd_mod >>"$root/etc/initramfs-tools/modules"
quietly inside "$root" mkinitramfs -o "/boot/initrd.img-$version" "$version"
tar -C "$root" -c . | zstd -q -1 -o "$out/base.tar.zst"

make_control_plane "$out/control-plane"

# The old system is on two copies of old-disk. Its first boot makes them a mirror, because the
# host's kernel may lack RAID. Version 1.0 metadata is stored after the file system.
uuid=01d00000-0000-4000-8000-000000000001
install /dev/stdin "$root/etc/initramfs-tools/scripts/local-top/mirror" <<'END'
#!/bin/sh
[ "$1" != prereqs ] || exit 0
until [ -e /dev/nvme0n1p2 ] && [ -e /dev/nvme1n1p2 ]; do sleep 1; done
udevadm settle
mdadm --examine /dev/nvme0n1p2 >/dev/null ||
  mdadm --create /dev/md0 --run --level=1 --metadata=1.0 --assume-clean --homehost=any --raid-devices=2 /dev/nvme?n1p2
udevadm trigger --settle --subsystem-match=block
END
quietly inside "$root" mkinitramfs -o "/boot/initrd.img-$version" "$version"
echo n1 >"$root/etc/hostname"
echo "${uuid//-/}" >"$root/etc/machine-id"
echo "UUID=$uuid / ext4 defaults 0 0" >"$root/etc/fstab"
install -D -m 600 "$out/id.pub" "$root/root/.ssh/authorized_keys"
chroot "$root" ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
cp "$root/etc/ssh/ssh_host_ed25519_key.pub" "$out/old-host-key.pub"
cat >"$root/tmp/grub.cfg" <<END
search.fs_uuid $uuid root
linux /boot/vmlinuz-$version root=/dev/md0 ro $parameters
initrd /boot/initrd.img-$version
boot
END
make_grub() { chroot "$root" grub-mkimage -p /boot/grub -c /tmp/grub.cfg "$@" ext2 linux search_fs_uuid; }
make_grub -O i386-pc -o /tmp/core.img biosdisk part_msdos
make_grub -O x86_64-efi -o /tmp/grub.efi part_gpt
mkfs.vfat -C "$work/esp" 65536 >/dev/null
mmd -i "$work/esp" ::EFI ::EFI/BOOT
mcopy -i "$work/esp" "$root/tmp/grub.efi" ::EFI/BOOT/BOOTX64.EFI

# The test writes the partition table for its firmware: 64 MiB for EFI at 1 MiB, and then the root.
truncate -s 3G "$out/old-disk"
dd if="$root/usr/lib/grub/i386-pc/boot.img" of="$out/old-disk" bs=440 count=1 conv=notrunc status=none
dd if="$root/tmp/core.img" of="$out/old-disk" bs=512 seek=1 conv=notrunc status=none
dd if="$work/esp" of="$out/old-disk" bs=1M seek=1 conv=notrunc,sparse status=none
mke2fs -qF -t ext4 -U $uuid -E offset=$((65 << 20)),nodiscard -d "$root" "$out/old-disk" 3000M >/dev/null
end_build
