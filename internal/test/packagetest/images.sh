#!/usr/bin/env bash
# Builds the software for the target package-managers and prints its directory. The file system in root/ is Debian 13
# with apt, dnf 4 and zypper.
set -euo pipefail
cd "$(dirname "$0")/../clustertest"
. ./common.sh

kubernetes=
suite=trixie
pins=(apt=3.0. dnf=4. zypper=1.14.)
guest=(dnf-plugins-core mawk rpm createrepo-c)
host=(mmdebstrap)
images=$cache/package-managers-$(digest_files ../packagetest/images.sh)
debian=$images # there is no earlier stage to cache
begin_build

# The translations stay, so that a wrong locale shows.
retry bootstrap_debian "$work/images/root" --dpkgopt='path-exclude=/usr/share/'{doc,man}'/*'
check_versions "$work/images/root" "${pins[@]}"
end_build
