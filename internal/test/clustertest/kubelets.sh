#!/usr/bin/env bash
# Builds the software for the target kubelets and prints its directory: the root file system of a worker in
# root/, the control plane in bin/, and kubectl.
set -euo pipefail
cd "$(dirname "$0")"
. ./common.sh
. ./control-plane.sh

# A container needs neither a kernel nor QEMU.
pins=("${pins[@]/linux-image-*/sudo=1.9.13}")
guest=(systemd-sysv dbus libpam-systemd mount containernetworking-plugins iptables iproute2 busybox-static apt)
host=(systemd-container mmdebstrap iproute2 openssh-client)
images=$cache/kubelets-$(digest_files kubelets.sh containerd.toml kubelets-etc)
debian=$cache/kubelets-debian-$(digest <<<"${pins[*]} ${guest[*]}")
begin_build

root=$work/images/root
make_container "$root"
make_node "$root" kubelets-etc
chmod 755 "$root/etc/containerd/runc"
# A worker may not limit resources or lower OOM scores. The template gets the Node's pod CIDR.
cat >>"$root/etc/containerd/config.toml" <<END
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.conf_template = "/etc/containerd/cni.tmpl"
containerd.runtimes.runc = {runtime_type = "io.containerd.runc.v2", options = {BinaryName = "/etc/containerd/runc"}}
END
install_kubectl "$work/images"
end_build
