#!/usr/bin/env bash
# Turns the worker of kubelets.sh into a machine on which kubeadm can set up a master, and prints the
# directory. The root file system is in root/.
set -euo pipefail
cd "$(dirname "$0")"
worker=$(bash kubelets.sh)
. ./common.sh
. ./control-plane.sh

host=(systemd-container iproute2)
images=$cache/masters-$({ digest_control_plane masters.sh masters-etc && echo "$worker"; } | digest)
debian=$worker/root
begin_build

root=$work/images/root
cp -a "$debian" "$root"
cp -r --no-preserve=mode masters-etc/. "$root/etc/"
cp -L "$kubernetes/bin/kubeadm" "$root/usr/bin/"
install_kubectl "$root/usr/bin"
make_control_plane "$root/srv"
end_build
