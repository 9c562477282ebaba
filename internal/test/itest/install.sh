#!/usr/bin/env bash
# Installs the servers and clients that the integration tests need, without starting any service.
# Programs that are already installed are left alone. A failed download is recorded in
# .not-installed, which skips the tests that need it. Any other failure is an error.
set -euo pipefail
cd "$(dirname "$0")"
record=.not-installed
export DEBIAN_FRONTEND=noninteractive PATH=$PATH:/usr/sbin:/sbin

# Each line has a Debian package and a program that shows whether it is installed.
wanted='openssh-server sshd
busybox busybox
zsh zsh
fish fish
tcsh tcsh
chromium chromium
openipmi ipmi_sim
ipmitool ipmitool
python3-pyghmi fakebmc
freeipmi-tools ipmipower
fdisk sfdisk
gdisk sgdisk
xfsprogs mkfs.xfs
rpm rpmbuild
postgresql-15 /usr/lib/postgresql/15/bin/initdb
redis-server redis-server
munge munged
slurmctld slurmctld
slurmd slurmd
ceph-common ceph
ceph-mon ceph-mon
ceph-mgr-cephadm ceph-mgr
ceph-osd ceph-osd
radosgw radosgw'

rm -f "$record"

# try runs a command that needs the network, up to three times.
try() {
  local wait
  for wait in 5 20 0; do
    if "$@"; then
      return 0
    fi
    sleep "$wait"
  done
  return 1
}

# versitygw is an S3 server. It is built outside this module to keep its dependencies out of go.mod.
# The path must match findVersitygw in versitygw_test.go.
versitygw=1.8.0
gateway=${XDG_CACHE_HOME:-$HOME/.cache}/ncnkit-lifecycle/versitygw-$versitygw
build_versitygw() {
  local work
  work=$(mktemp -d)
  (
    cd "$work" || exit
    export GOWORK=off GOFLAGS=-mod=mod GOVCS='*:off' CGO_ENABLED=0
    go mod init itest-versitygw 2>go.log || exit 1
    if ! try go get "github.com/versity/versitygw/cmd/versitygw@v$versitygw" 2>>go.log; then
      tail -n 5 go.log >&2
      exit 75
    fi
    mkdir -p "$(dirname "$gateway")" &&
      go build -trimpath -ldflags=-s -o "$gateway.$$" github.com/versity/versitygw/cmd/versitygw &&
      mv "$gateway.$$" "$gateway"
  )
  local status=$?
  chmod -R u+w "$work" && rm -rf "$work"
  return $status
}
if [ ! -x "$gateway" ]; then
  status=0
  build_versitygw || status=$?
  case $status in
    0) echo "itest: built versitygw $versitygw" ;;
    75)
      echo versitygw >>"$record"
      echo 'SKIPPED versitygw: it could not be downloaded'
      ;;
    *) exit "$status" ;;
  esac
fi

# The Kubernetes control plane and an old etcd come from conda-forge, which still has old versions.
# The path must match findCondaProgram in programs_test.go.
install_conda() { # name, package, program
  local dir
  dir=$(dirname "$gateway")/$1
  [ ! -x "$dir/bin/$3" ] || return 0
  if command -v micromamba >/dev/null &&
    try timeout 300 micromamba create -y -q -p "$dir" -c conda-forge --no-deps "$2" >/dev/null; then
    echo "itest: installed $2"
  else
    echo "$1" >>"$record"
    echo "SKIPPED $2: micromamba is missing, or could not download it"
  fi
}
for version in 1.20.3 1.34.3; do
  install_conda "kubernetes-$version" "kubernetes-server=$version" kube-apiserver
done
install_conda etcd-3.4.16 etcd=3.4.16 etcd

# Redocly, a client generator and Playwright come from npm.
# The path must match rest/clients_test.go.
clients=$(dirname "$gateway")/clients
manifest=../../../rest/testdata/clients
if ! cmp -s "$manifest/package-lock.json" "$clients/installed.json"; then
  mkdir -p "$clients"
  cp "$manifest/package.json" "$manifest/package-lock.json" "$clients"
  if command -v npm >/dev/null &&
    try timeout 300 npm ci --prefix "$clients" --engine-strict --ignore-scripts --no-audit --no-fund >/dev/null; then
    cp "$manifest/package-lock.json" "$clients/installed.json"
    echo 'itest: installed the clients of the REST API'
  else
    echo npm-clients >>"$record"
    echo 'SKIPPED the clients of the REST API: Node.js 26 with npm is missing, or could not download them'
  fi
fi

# look sets the array "missing" to the wanted packages that are not installed.
look() {
  missing=()
  while read -r package program; do
    command -v "$program" >/dev/null || missing+=("$package")
  done <<<"$wanted"
}

look
if [ ${#missing[@]} -eq 0 ]; then
  echo 'itest: everything is installed'
  exit 0
fi
if ! command -v apt-get >/dev/null || [ "$(id -u)" -ne 0 ]; then
  echo "itest: install ${missing[*]} first; this script can do so as root on Debian" >&2
  exit 1
fi

# A policy-rc.d that exits with 101 keeps packages from starting services. Keep an existing one.
policy=/usr/sbin/policy-rc.d
if [ -e "$policy" ]; then
  status=0
  "$policy" ssh start >/dev/null 2>&1 || status=$?
  if [ "$status" -ne 101 ]; then
    echo "itest: $policy lets services start; install ${missing[*]} by hand" >&2
    exit 1
  fi
else
  trap 'rm -f "$policy"' EXIT
  printf '#!/bin/sh\nexit 101\n' >"$policy"
  chmod 755 "$policy"
fi

apt=(apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=120)
try "${apt[@]}" update || echo 'itest: the lists of packages could not be brought up to date' >&2
for package in "${missing[@]}"; do
  if try "${apt[@]}" install -y --no-install-recommends --download-only "$package"; then
    "${apt[@]}" install -y --no-install-recommends "$package" >/dev/null
    echo "itest: installed $package"
  else
    echo "$package" >>"$record"
    echo "SKIPPED $package: it could not be downloaded"
  fi
done

look
for package in "${missing[@]}"; do
  if ! grep -qsx "$package" "$record"; then
    echo "itest: $package is installed, and its program is not there" >&2
    exit 1
  fi
done
