#!/usr/bin/env bash
# Runs a command in a new cgroup. Afterwards it removes that cgroup and those that the workers have
# created in it, which would otherwise outlive the test's namespaces.
set -euo pipefail

hierarchy=$(findmnt --types cgroup2 --noheadings --first-only --output TARGET) || {
  echo 'the workers need cgroup v2: mount it, for example on /sys/fs/cgroup/unified' >&2
  exit 1
}
cgroup=$(mktemp -d "$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/lifecycle-test-XXXXXX")

remove_cgroup() {
  echo 1 >"$cgroup/cgroup.kill"
  for _ in {1..600}; do
    grep -qx 'populated 1' "$cgroup/cgroup.events" || break
    sleep 0.1
  done
  find "$cgroup" -depth -type d -delete
}
trap remove_cgroup EXIT

(echo "$BASHPID" >"$cgroup/cgroup.procs" && exec "$@")
