#!/usr/bin/env bash
# Builds the software for the patch run and its benchmark, and prints its directory. The file system in root/ is that
# of standalone.sh with Alertmanager, dnf, Ansible and the Python that Ansible needs on a host.
set -euo pipefail
cd "$(dirname "$0")"
. ./common.sh
. ./guest.sh

kubernetes=
pins=(prometheus-alertmanager=0.25. dnf=4.14. ansible-core=2.14.)
host=(systemd-container mmdebstrap iproute2 curl jq ansible-core)
debian=$(bash standalone.sh)/root
images=$cache/standalone-tools-$(digest_files standalone.sh standalone-tools.sh guest.sh)
begin_build

root=$work/images/root
cp -a "$debian" "$root"
add_packages "$root" "${pins[@]%=*}" rpm createrepo-c python3-apt curl jq
check_versions "$root" "${pins[@]}"
quietly chroot "$root" systemctl disable prometheus-alertmanager
end_build
