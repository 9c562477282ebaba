#!/usr/bin/env bash
# Installs, from Debian, the peers of the benchmarks: a web server, a load generator and an S3 client. What is there already is left alone,
# and no service is started. What cannot be installed is said by the benchmark that needs it, which then leaves it out.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive PATH=$PATH:/usr/sbin
missing=()
command -v nginx >/dev/null || missing+=(nginx-light)
command -v wrk >/dev/null || missing+=(wrk)
command -v rclone >/dev/null || missing+=(rclone)
[ ${#missing[@]} -gt 0 ] || exit 0
if ! command -v apt-get >/dev/null || [ "$(id -u)" -ne 0 ]; then
  echo "bench: install ${missing[*]} first; this script can do so as root on Debian" >&2
  exit 0
fi
# policy-rc.d with 101 keeps the packages' scripts from starting anything. One that is there is somebody else's.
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
