#!/usr/bin/env bash
# Builds the software for the target podman and prints its directory. The file system in root/ is Debian 13, whose
# Podman has Quadlet.
set -euo pipefail
cd "$(dirname "$0")"
. ./common.sh

kubernetes=
suite=trixie
pins=(systemd=257. openssh-server=10.0p1 sudo=1.9.16 podman=5.4.)
guest=(systemd-sysv dbus mount iproute2 crun busybox-static)
host=(systemd-container mmdebstrap iproute2)
images=$cache/podman-$(digest_files podman.sh)
debian=$cache/podman-debian-$(digest <<<"${pins[*]} ${guest[*]}")
begin_build

root=$work/images/root
make_container "$root"
remove_identity "$root"
quietly chroot "$root" systemctl enable systemd-networkd
# Overlay file systems cannot be stacked on every host.
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n' \
  >"$root/etc/containers/storage.conf"
# The only container image is Debian's busybox, for `podman import`.
install -D "$root/usr/bin/busybox" "$work/layer/bin/busybox"
tar cf "$root/usr/share/busybox.tar" -C "$work/layer" bin
end_build
