#!/usr/bin/env bash
# Builds the software for the target standalone-trixie and prints its directory. The file system in root/ is that of
# standalone.sh on Debian 13, with uutils as the coreutils and sudo-rs as sudo, as on Ubuntu 26.04.
set -euo pipefail
cd "$(dirname "$0")"
. ./common.sh

kubernetes=
suite=trixie
pins=(systemd=257. openssh-server=10.0p1 sudo-rs=0.2. rust-coreutils=0.0.30 nginx=1.26. haproxy=3.0.)
guest=(systemd-sysv dbus libpam-systemd mount iproute2 socat nftables apt sudo acl attr e2fsprogs)
host=(systemd-container mmdebstrap iproute2)
images=$cache/standalone-trixie-$(digest_files standalone.sh standalone-trixie.sh)
debian=$cache/standalone-trixie-debian-$(digest <<<"${pins[*]} ${guest[*]}")
begin_build

root=$work/images/root
make_container "$root"
remove_identity "$root"
quietly chroot "$root" systemctl enable systemd-networkd
quietly chroot "$root" systemctl disable haproxy
bookworm=$(bash standalone.sh)/root
tar -cC "$bookworm" etc/systemd/network etc/nginx/sites-available var/www/html | tar -xC "$root"

# Debian installs both outside PATH. Like Ubuntu, keep GNU's dd as gnudd.
mv "$root/usr/bin/dd" "$root/usr/bin/gnudd"
for program in "$root"/usr/lib/cargo/bin/coreutils/*; do
  ln -sf coreutils "$root/usr/bin/${program##*/}"
done
ln -sf ../bin/coreutils "$root/usr/sbin/chroot"
ln -sf sudo-rs "$root/usr/bin/sudo" # the package sudo provides only /etc/sudoers and the PAM settings
end_build
