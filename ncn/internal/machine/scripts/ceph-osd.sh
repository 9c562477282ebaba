# Has Ceph move the data of OSDs away (out), use OSDs again (in), or forget OSDs that are destroyed (purge). Arguments: which of
# these; the OSDs.
set -eu
IFS= read -r action
osds=$(cat)
if [ "$action" != purge ]; then
  ceph osd "$action" $osds >&2
  exit 0
fi
for osd in $osds; do
  ceph osd purge "$osd" --yes-i-really-mean-it >&2
done
