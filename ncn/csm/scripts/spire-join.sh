# Joins storage nodes to Spire with CSM's script. That script logs in to the reinstalled node, so the node's new host
# keys are added to root's known_hosts first. Arguments: the node, the number of keys, then the keys.
set -eu
IFS= read -r host
IFS= read -r count
known=/root/.ssh/known_hosts
address=$(getent hosts "$host") || true
for name in "$host" ${address%% *}; do
  ssh-keygen -f "$known" -R "$name" >&2 || true # fails if the file is missing, or has a stray line
done
while [ "$count" -gt 0 ]; do
  IFS= read -r key
  count=$((count - 1))
  printf '%s %s\n' "$host" "$key" >>"$known"
done
KUBECONFIG=/etc/kubernetes/admin.conf bash /opt/cray/platform-utils/spire/fix-spire-on-storage.sh >&2 </dev/null
