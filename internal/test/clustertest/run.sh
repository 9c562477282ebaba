#!/usr/bin/env bash
# Usage: run.sh TEST IMAGES [EXTRA_IMAGES]
# Builds ncnctl and the guests' images, and runs one test in new network and PID namespaces. IMAGES and EXTRA_IMAGES
# name the scripts in this directory that build the images. If RUN is set, only the matching subtests run.
# Those that match SKIP are left out.
set -euo pipefail
cd "$(dirname "$0")"
root=../../..

pattern="^$1\$"
[ -z "${RUN-}" ] || pattern+="/($RUN)"
skip=${SKIP:+"^$1\$/($SKIP)"}

images=$(bash "$2")
extra_images=
[ $# -lt 3 ] || extra_images=$(bash "$3")

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
"${GO:-go}" build -o "$dir" $root/cmd/ncnctl

# The longest test, TestReinstall, takes about 55 minutes on 2 cores without KVM.
isolate='setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child'
"${GO:-go}" test -count=1 -vet=off -timeout 90m -v -run "$pattern" -skip "$skip" \
  -exec "$isolate env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=$dir" \
  . -images "$images" -extra-images "$extra_images" -ncnctl "$dir/ncnctl" | bash $root/.ci/report
