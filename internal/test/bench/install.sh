#!/usr/bin/env bash
# Installs the programs that the benchmarks need, without starting any service. Programs that are
# already installed are left alone. A benchmark is skipped if its program cannot be installed.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive PATH=$PATH:/usr/sbin

# Debian 12 has restic 0.14, which cannot restore sparse files. The path must match findPrograms in restic/.
restic=${XDG_CACHE_HOME:-$HOME/.cache}/ncnkit-lifecycle/restic-0.18.1
if [ ! -x "$restic/bin/restic" ] && command -v micromamba >/dev/null; then
  timeout 300 micromamba create -y -q -p "$restic" --override-channels -c conda-forge --no-deps restic=0.18.1 >/dev/null ||
    echo "bench: restic could not be installed from conda-forge" >&2
fi

missing=()
[ -x "$restic/bin/restic" ] || command -v restic >/dev/null || missing+=(restic)
command -v age-keygen >/dev/null || missing+=(age)
command -v sshd >/dev/null || missing+=(openssh-server)
command -v nginx >/dev/null || missing+=(nginx-light)
command -v wrk >/dev/null || missing+=(wrk)
command -v rclone >/dev/null || missing+=(rclone)
[ ${#missing[@]} -gt 0 ] || exit 0
if ! command -v apt-get >/dev/null || [ "$(id -u)" -ne 0 ]; then
  echo "bench: install ${missing[*]} first; this script can do so as root on Debian" >&2
  exit 0
fi

# A policy-rc.d that exits with 101 keeps packages from starting services. Keep an existing one.
policy=/usr/sbin/policy-rc.d
if [ -e "$policy" ]; then
  status=0
  "$policy" nginx start >/dev/null 2>&1 || status=$?
  if [ "$status" -ne 101 ]; then
    echo "bench: $policy lets services start; install ${missing[*]} by hand" >&2
    exit 0
  fi
else
  trap 'rm -f "$policy"' EXIT
  printf '#!/bin/sh\nexit 101\n' >"$policy"
  chmod 755 "$policy"
fi

apt=(apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=120)
"${apt[@]}" update || true
"${apt[@]}" install -y --no-install-recommends "${missing[@]}" >/dev/null || echo "bench: ${missing[*]} could not be installed" >&2
