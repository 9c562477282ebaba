# Marks OSDs out (Ceph moves their data away) or in, or purges destroyed OSDs.
# Arguments: "out", "in" or "purge"; the OSDs.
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
