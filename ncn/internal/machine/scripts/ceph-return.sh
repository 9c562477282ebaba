# Adds a reinstalled host back to Ceph, and redeploys its daemons. Argument: the host.
set -eu
IFS= read -r host
ceph orch host add "$host" >&2
list=$(ceph orch ps "$host" --refresh)
names=$(printf '%s\n' "$list" | while read -r name _; do
  case $name in
  *.*) printf '%s\n' "$name" ;;
  esac
done)
if [ -z "$names" ]; then
  printf 'Ceph knows no daemons of %s\n' "$host" >&2
  exit 65
fi
for daemon in $names; do
  ceph orch daemon redeploy "$daemon" >&2
done
