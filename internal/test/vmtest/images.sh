#!/usr/bin/env bash
# Builds the kernel, initrd and filesystem.squashfs of the virtual node, and prints their directory. The directory is in
# the user's cache, under a hash of all inputs, so a second run builds nothing.
# With --look, the script only prints the directory, if it exists.
set -euo pipefail
cd "$(dirname "$0")"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/ncnkit-lifecycle
host=(qemu-system-x86 qemu-utils ipxe-qemu debootstrap squashfs-tools cpio lz4 kmod)
name() { { cat images.sh guest/* machine_test.go; dpkg-query --show "${host[@]}" 2>&1 || true; } | sha256sum | cut -c1-12; }
images=$cache/vm-$(name)
if [ -e "$images/filesystem.squashfs" ]; then
  echo "$images"
  exit 0
fi
[ "${1:-}" != --look ] || exit 0
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
  echo 'SKIPPED the virtual node: its images are made by root on Debian' >&2
  exit 0
fi

work=
trap '[ -z "$work" ] || rm -rf "$work"' EXIT
export DEBIAN_FRONTEND=noninteractive
apt=(apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=120)
# dpkg also knows packages that an installed one merely suggests, so their status decides.
if [ "$(dpkg-query -Wf '${db:Status-Status}\n' "${host[@]}" 2>&1 | sort -u)" != installed ]; then
  "${apt[@]}" update
  if ! "${apt[@]}" install --yes --no-install-recommends --download-only "${host[@]}" >/dev/null; then
    echo 'SKIPPED the virtual node: QEMU could not be downloaded' >&2
    exit 0
  fi
  "${apt[@]}" install --yes --no-install-recommends "${host[@]}" >/dev/null
  images=$cache/vm-$(name)
fi

# The programs of the node are Debian's. They are kept apart from the images, which change more often.
packages=openssh-server,mdadm,lvm2,cryptsetup-bin,gdisk,xfsprogs,e2fsprogs,dosfstools,udev,kmod,eject,iproute2,curl,procps,busybox-static
debian=$cache/vm-debian-$(sha256sum <<<"$packages" | cut -c1-12)
if [ ! -e "$debian/boot" ]; then
  mkdir -p "$cache"
  work=$(mktemp -d "$debian.XXXX")
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Codename: bookworm' | head -n 1)
  debootstrap --variant=minbase --include="$packages" bookworm "$work/root" "$mirror" >&2
  # The cloud kernel has no SATA driver.
  kernel=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-6.*\)/\1/p' | tail -n 1)
  (cd "$work" && "${apt[@]}" download "$kernel" && dpkg-deb --extract "$kernel"_*.deb kernel)
  mkdir -p "$work/root/usr/lib/modules"
  cp -a "$work"/kernel/lib/modules/* "$work/root/usr/lib/modules/"
  cp "$work"/kernel/boot/vmlinuz-* "$work/root/boot/vmlinuz"
  chmod 755 "$work/root"
  mv "$work/root" "$debian"
  rm -rf "$work"
fi

work=$(mktemp -d "$images.XXXX")
tree=$work/tree
version=$(ls "$debian/usr/lib/modules")
mkdir -p "$tree"/{proc,sys,dev,run,tmp,mnt,root,sysroot,var/lib,var/log,etc/{ssh,lvm,mdadm,cray,kubernetes/manifests}} \
  "$tree"/etc/systemd/system/multi-user.target.wants "$tree"/usr/{bin,sbin,lib64,lib/{systemd,udev/rules.d}} \
  "$tree"/opt/cray/tests/install/ncn/{suites,vars}
ln -s usr/bin usr/sbin usr/lib usr/lib64 "$tree"

# Copy these programs with their libraries; busybox provides the rest. A small system boots in half the time.
programs='bash perl awk sed grep find tar gzip lsblk blkid wipefs blockdev mount umount findmnt mountpoint unshare setsid flock
  losetup mkfs.fat mkfs.xfs mke2fs mdadm lvm dmsetup cryptsetup sgdisk eject kmod udevadm curl ip sshd ssh-keygen ps stat dd cp mv rm cat ls
  ln mkdir chmod chown date sha256sum sort uniq head tail cut tr tee sleep sync df mktemp readlink timeout env id base64 touch'
for program in $programs; do
  path=$(chroot "$debian" sh -c "command -v $program")
  files+=("/usr/${path#/usr/}")
done
files+=(/usr/lib/openssh/sftp-server /usr/lib/udev/ata_id /usr/lib/udev/scsi_id)
libraries=$(chroot "$debian" ldd "${files[@]}" 2>/dev/null | grep -oE '/lib(64)?/[^ ]+\.so[^ :]*' | sort -u)
for file in "${files[@]}" $libraries; do
  case $file in /lib*) file=/usr$file ;; esac
  install -D "$debian$(chroot "$debian" readlink -f "$file")" "$tree$file"
done
libs=usr/lib/x86_64-linux-gnu
cp -a "$debian/$libs/perl-base" "$tree/$libs/"
cp "$debian/$libs/libgcc_s.so.1" "$tree/$libs/" # opened when a thread ends
cp "$debian/usr/bin/busybox" "$tree/usr/bin/"
for applet in $(chroot "$debian" busybox --list); do
  [ -e "$tree/usr/bin/$applet" ] || [ -e "$tree/usr/sbin/$applet" ] || ln -s busybox "$tree/usr/bin/$applet"
done
ln -sf bash "$tree/usr/bin/sh"
ln -s mkfs.fat "$tree/usr/sbin/mkfs.vfat"
ln -s mke2fs "$tree/usr/sbin/mkfs.ext4"
ln -s /usr/bin/udevadm "$tree/usr/lib/systemd/systemd-udevd"
for command in pvcreate pvs pvscan vgcreate vgs vgchange vgremove lvcreate lvs; do ln -sf lvm "$tree/usr/sbin/$command"; done
ln -sf /usr/bin/kmod "$tree/usr/sbin/modprobe"

for rules in 50-udev-default 55-dm 56-lvm 60-block 60-persistent-storage 60-persistent-storage-dm 63-md-raid-arrays \
  64-md-raid-assembly 69-lvm 95-dm-notify; do
  [ ! -e "$debian/usr/lib/udev/rules.d/$rules.rules" ] || cp "$debian/usr/lib/udev/rules.d/$rules.rules" "$tree/usr/lib/udev/rules.d/"
done

modules='virtio_pci virtio_net virtio-rng ahci sd_mod raid0 raid1 dm-mod xfs ext4 vfat nls_cp437 nls_ascii overlay squashfs loop
  dm-crypt xts ecb aes_generic algif_skcipher xhci-pci usb-storage'
chroot "$debian" depmod "$version"
for module in $(chroot "$debian" modprobe --all --set-version "$version" --show-depends $modules | sed -n 's/^insmod \([^ ]*\).*/\1/p' | sort -u); do
  case $module in /lib*) module=/usr$module ;; esac
  install -D -m 644 "$debian$module" "$tree$module"
done
cp "$debian/usr/lib/modules/$version"/modules.{builtin,builtin.modinfo,order} "$tree/usr/lib/modules/$version/"
depmod --basedir "$tree" "$version"

cp "$debian"/etc/lvm/lvm.conf "$tree/etc/lvm/"
cp "$debian"/etc/{mke2fs.conf,group} "$tree/etc/"
printf 'root:x:0:0:root:/root:/bin/bash\nsshd:x:100:65534::/run/sshd:/usr/sbin/nologin\n' >"$tree/etc/passwd"
printf 'root:*:19000:0:99999:7:::\n' >"$tree/etc/shadow"
printf '127.0.0.1 localhost\n' >"$tree/etc/hosts"
printf 'HOMEHOST <ignore>\nAUTO +all\n' >"$tree/etc/mdadm/mdadm.conf"
printf 'PermitRootLogin prohibit-password\nPasswordAuthentication no\nUsePAM no\nUseDNS no\nSubsystem sftp /usr/lib/openssh/sftp-server\n' \
  >"$tree/etc/ssh/sshd_config"
printf '::sysinit:/etc/rc\n::ctrlaltdel:/usr/bin/busybox reboot -f\n' >"$tree/etc/inittab"
touch "$tree"/etc/systemd/system/multi-user.target.wants/{kubelet.service,containerd.service,etcd.service,ceph.target} \
  "$tree"/opt/cray/tests/install/ncn/suites/ncn-{healthcheck,upgrade-tests}-{master,storage,worker}.yaml \
  "$tree"/opt/cray/tests/install/ncn/vars/variables-ncn.yaml
printf '[Service]\nExecStart=/usr/bin/etcd --initial-cluster-state new\n' >"$tree/etc/systemd/system/etcd.service"
printf '    - kube-apiserver\n    - --tls-private-key-file=/etc/kubernetes/pki/apiserver.key\n' >"$tree/etc/kubernetes/manifests/kube-apiserver.yaml"
install guest/{systemctl,crictl,goss,kubelet,containerd,etcd,ceph-osd,make-osds} "$tree/usr/sbin/"
install guest/{haproxy,cephadm,kubectl} "$tree/usr/sbin/"
for service in apparmor keepalived spire-agent; do
  printf '#!/bin/sh\nexec sleep infinity\n' >"$tree/usr/sbin/$service"
  chmod 755 "$tree/usr/sbin/$service"
done
mkdir -p "$tree"/etc/{apparmor.d,haproxy,keepalived,cray/kubernetes/encryption} "$tree/srv/cray/scripts/metal"
printf 'profile haproxy {\n  network inet6,\n}\n' >"$tree/etc/apparmor.d/usr.sbin.haproxy"
echo 'echo server rgw0 10.252.1.1:8080 check' >"$tree/srv/cray/scripts/metal/generate_haproxy_cfg.sh"
echo 'echo 10.252.1.3/17 dev bond0.nmn0' >"$tree/srv/cray/scripts/metal/generate_keepalived_conf.sh"
echo 'identity: {}' >"$tree/etc/cray/kubernetes/encryption/default.yaml"
ln -s /etc/cray/kubernetes/encryption/default.yaml "$tree/etc/cray/kubernetes/encryption/current.yaml"
install guest/udhcpc.script "$tree/usr/lib/"
install guest/rc "$tree/etc/rc"
install guest/init "$tree/init"

mkdir "$work/images"
cp "$debian/boot/vmlinuz" "$work/images/kernel"
(cd "$tree" && find . -print0 | cpio --null --create --format=newc --owner=0:0 --quiet) | lz4 -l -q >"$work/images/initrd"
mksquashfs "$tree" "$work/images/filesystem.squashfs" -all-root -quiet -no-progress -comp lz4 >/dev/null
chmod 755 "$work/images"
mv "$work/images" "$images"
echo "$images"
