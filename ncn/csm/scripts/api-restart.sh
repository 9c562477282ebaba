# Stops this master's API server if it is running. The kubelet starts it again.
set -eu
containers=$(crictl ps --quiet --name '^kube-apiserver$')
for container in $containers; do
  crictl stop "$container" >&2
done
