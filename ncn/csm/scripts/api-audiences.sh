# Adds --api-audiences to this master's API server, unless it is already set. The temporary file's name begins with a
# dot, so that the kubelet ignores it.
set -eu
dir=/etc/kubernetes/manifests
if grep -q -e '--api-audiences=' "$dir/kube-apiserver.yaml"; then
  exit 0
fi
while IFS= read -r line || [ -n "$line" ]; do
  printf '%s\n' "$line"
  case $line in
  *'- --tls-private-key-file='*) printf '%s- --api-audiences=api,istio-ca\n' "${line%%-*}" ;;
  esac
done <"$dir/kube-apiserver.yaml" >"$dir/.kube-apiserver.yaml"
if ! grep -q -e '--api-audiences=' "$dir/.kube-apiserver.yaml"; then
  printf 'kube-apiserver.yaml has no argument tls-private-key-file to add api-audiences after\n' >&2
  exit 65
fi
mv "$dir/.kube-apiserver.yaml" "$dir/kube-apiserver.yaml"
