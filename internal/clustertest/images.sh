#!/usr/bin/env bash
# Builds the test cluster's software and prints its folder: kernel, initrd and disk of a guest, and
# the control plane in bin/. The folder lies in the user's cache, under a hash of its inputs.
set -euo pipefail
cd "$(dirname "$0")"

conda=(kubernetes-server=1.34.3 kubernetes-node=1.34.3 etcd=3.4.16)
# Debian's mirrors drop a package revision at the next point release, so the pins name upstream
# versions. The build fails if another version arrives.
pins=(systemd=252. openssh-server=9.2p1 cloud-init=22.4. containerd=1.6. sudo=1.9.13 linux-image-cloud-amd64=6.1.)
guest=("${pins[@]%=*}" systemd-sysv libpam-systemd udev dbus kmod containernetworking-plugins iptables iproute2
  busybox-static tiny-initramfs)
host=(qemu-system-x86 mmdebstrap e2fsprogs iproute2)

digest() { sha256sum | cut -c1-12; }
cache=${XDG_CACHE_HOME:-$HOME/.cache}/ncnkit-lifecycle
images=$cache/cluster-$(find images.sh etc -type f | LC_ALL=C sort | xargs sha256sum | digest)
debian=$cache/cluster-debian-$(digest <<<"${pins[*]} ${guest[*]}")
kubernetes=$cache/cluster-kubernetes-$(digest <<<"${conda[*]}")

has_host_packages() { [ "$(dpkg-query -Wf '${db:Status-Status}\n' "${host[@]}" 2>&1 | sort -u)" = installed ]; }
if [ -e "$images" ] && has_host_packages; then
  echo "$images"
  exit 0
fi
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null || ! command -v micromamba >/dev/null; then
  echo 'the test cluster cannot be built: run as root on Debian 12, with micromamba in PATH' >&2
  exit 1
fi

mkdir -p "$cache"
work=$(mktemp -d "$images.XXXX")
chmod 755 "$work"
trap 'rm -rf --one-file-system "$work"' EXIT
retry() { "$@" || { sleep 10; "$@"; } || { sleep 30; "$@"; }; }
export DEBIAN_FRONTEND=noninteractive
apt=(apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=300)
if ! has_host_packages || [ ! -e "$debian" ]; then
  retry "${apt[@]}" update >&2
  retry "${apt[@]}" install --yes --no-install-recommends --no-upgrade "${host[@]}" >/dev/null
fi

if [ ! -e "$kubernetes/complete" ]; then
  rm -rf "$kubernetes"
  retry micromamba create --quiet --yes --prefix "$kubernetes" --override-channels --channel conda-forge "${conda[@]}" >&2
  touch "$kubernetes/complete"
fi

bootstrap_debian() {
  rm -rf --one-file-system "$work/debian"
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Codename: bookworm' | sed -n 1p)
  apt-config dump | sed -n '/^Acquire::http/Ip' >"$work/apt.conf"
  mmdebstrap --variant=essential --aptopt="$work/apt.conf" --aptopt='Acquire::Retries "3"' --dpkgopt=force-unsafe-io \
    --include="${guest[*]}" bookworm "$work/debian" "deb $mirror bookworm main" >"$work/log" 2>&1 ||
    { tail -n 30 "$work/log" >&2 && false; }
}
if [ ! -e "$debian" ]; then
  retry bootstrap_debian
  for pin in "${pins[@]}"; do
    version=$(chroot "$work/debian" dpkg-query -Wf '${source:Upstream-Version}' "${pin%=*}")
    if [[ $version != "${pin#*=}"* ]]; then
      echo "${pin%=*} is $version, not ${pin#*=}: change the pin in $0" >&2
      exit 1
    fi
  done
  mv "$work/debian" "$debian"
fi

root=$work/root
cp -a "$debian" "$root"
cp -r --no-preserve=mode etc "$root/"
cp -L "$kubernetes/bin/kubelet" "$root/usr/bin/"
rm -f "$root"/etc/ssh/ssh_host_* "$root/etc/hostname"
: >"$root/etc/machine-id"
: >"$root/etc/resolv.conf"
chroot "$root" systemctl --quiet enable kubelet systemd-networkd
chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$(ls "$root/lib/modules")" >&2

# The only container image is Debian's busybox, in the format of `docker save`.
(
  cd "$work"
  install -D "$root/bin/busybox" layer/bin/busybox
  tar cf layer.tar -C layer bin
  cat >config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Cmd": ["/bin/busybox", "sleep", "999999"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
  echo '[{"Config": "config.json", "RepoTags": ["localhost/busybox:1"], "Layers": ["layer.tar"]}]' >manifest.json
  tar cf "$root/opt/busybox.tar" manifest.json config.json layer.tar
)

mkdir "$work/images"
cp "$root"/boot/vmlinuz-* "$work/images/kernel"
cp "$root/boot/initrd" "$work/images/initrd"
ln -s "$kubernetes/bin" "$work/images/bin"
mke2fs -qF -t ext4 -d "$root" "$work/images/disk" 3G >/dev/null
rm -rf "$images"
mv "$work/images" "$images"
echo "$images"
