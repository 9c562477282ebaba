# Deletes all tokens that token.sh created for a node and, for a master, the uploaded certificates.
# Arguments: the node, its role.
set -eu
IFS= read -r node
IFS= read -r role
conf=/etc/kubernetes/admin.conf
tokens=$(kubeadm token list --kubeconfig "$conf" --allow-missing-template-keys \
  -o 'jsonpath={.token} {.description}{"\n"}')
printf '%s\n' "$tokens" | while read -r token description; do
  if [ "$description" = "lifecycle-join:$node" ]; then
    kubeadm token delete --kubeconfig "$conf" "${token%%.*}" </dev/null >/dev/null # the ID is public
  fi
done
if [ "$role" = master ]; then
  kubectl --kubeconfig "$conf" --request-timeout 20s -n kube-system delete secret kubeadm-certs \
    --ignore-not-found >/dev/null
fi
