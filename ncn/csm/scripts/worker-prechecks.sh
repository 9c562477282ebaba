# Runs the checks that other HPE products install for the restart of a worker, from the first place that has them.
set -eu
for product in uss cne cos; do
  script=/opt/cray/shasta/$product/bin/prechecks_for_worker_reboots
  if [ -f "$script" ]; then
    "$script" >&2 </dev/null
    exit 0
  fi
done
