# Sourced after common.sh by the scripts that build the images for the target vm-rebuild.

parameters=$(grep -v '^#' kernel-parameters | xargs)

# The shell stays outside as process 1, so that the scripts of packages notice the chroot.
inside() { unshare -mpf sh -c 'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && chroot "$0" "$@"; exit' "$@"; }

# add_packages ROOT PACKAGE... installs packages in the image of a node, and starts no service.
add_packages() {
  local root=$1
  cp -L /etc/resolv.conf /etc/hosts "$root/etc/"
  apt-config dump | sed -n '/^Acquire::http/Ip' >"$root/etc/apt/apt.conf.d/99host"
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
  retry quietly inside "$root" "${apt[@]}" -o Acquire::Languages=none update
  retry quietly inside "$root" "${apt[@]}" install --yes --no-install-recommends "${@:2}"
  rm -f "$root"/{usr/sbin/policy-rc.d,etc/apt/apt.conf.d/99host,var/lib/apt/lists/*_*,var/cache/apt/{*.bin,archives/*.deb}}
  : >"$root/etc/resolv.conf"
  echo '127.0.0.1 localhost' >"$root/etc/hosts"
}

# make_old_disk ROOT DIR gives the image ROOT an identity, and writes it to DIR/old-disk, beside its SSH keys. The old
# system needs no installation: GRUB's first two stages go in front of the partition.
make_old_disk() {
  local root=$1 out=$2 uuid=01d00000-0000-4000-8000-000000000001 version ssh_key
  version=$(ls "$root/lib/modules")
  echo n1 >"$root/etc/hostname"
  echo "${uuid//-/}" >"$root/etc/machine-id"
  echo "UUID=$uuid / ext4 defaults 0 0" >"$root/etc/fstab"
  install -d -m 700 "$root/root/.ssh"
  chroot "$root" ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
  cp "$root/etc/ssh/ssh_host_ed25519_key.pub" "$out/old-host-key.pub"
  ssh_key=$root/tmp/id
  chroot "$root" ssh-keygen -q -t ed25519 -N '' -f /tmp/id
  cp "$ssh_key.pub" "$root/root/.ssh/authorized_keys"
  mv "$ssh_key" "$ssh_key.pub" "$out/"
  cat >"$root/tmp/grub.cfg" <<END
linux /boot/vmlinuz-$version root=UUID=$uuid ro $parameters
initrd /boot/initrd.img-$version
boot
END
  chroot "$root" grub-mkimage -O i386-pc -p '(,msdos1)/boot/grub' -c /tmp/grub.cfg -o /tmp/core.img biosdisk part_msdos ext2 linux
  truncate -s 3G "$out/old-disk"
  echo '2048,,L,*' | sfdisk -q "$out/old-disk"
  dd if="$root/usr/lib/grub/i386-pc/boot.img" of="$out/old-disk" bs=440 count=1 conv=notrunc status=none
  dd if="$root/tmp/core.img" of="$out/old-disk" bs=512 seek=1 conv=notrunc status=none
  mke2fs -qF -t ext4 -U $uuid -E offset=1048576,nodiscard -d "$root" "$out/old-disk" 3071M >/dev/null
}
