#!/usr/bin/env bash
# Builds a Debian 13 file system with sshd, sudo and sudo-rs in the user's cache, and prints its directory.
set -euo pipefail
cd "$(dirname "$0")/../clustertest"
. ./common.sh

kubernetes=
suite=trixie
pins=(openssh-server=10.0p1 sudo=1.9.16 sudo-rs=0.2.)
guest=(passwd)
host=(mmdebstrap)
images=$cache/sudo-$(digest <<<"${pins[*]} ${guest[*]}")
debian=$images
begin_build

retry bootstrap_debian "$work/images/root"
check_versions "$work/images/root" "${pins[@]}"
remove_identity "$work/images/root"
end_build
