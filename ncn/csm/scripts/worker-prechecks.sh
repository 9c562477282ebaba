# Runs the worker reboot prechecks from the first HPE product that provides them.
set -eu
for product in uss cne cos; do
  script=/opt/cray/shasta/$product/bin/prechecks_for_worker_reboots
  if [ -f "$script" ]; then
    "$script" >&2 </dev/null
    exit 0
  fi
done
