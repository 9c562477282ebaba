# Creates a token for one join, and prints kubeadm's join command. For a master, also uploads the
# certificates and prints their new key. The output is secret. Arguments: the node, its role.
set -eu
IFS= read -r node
IFS= read -r role
conf=/etc/kubernetes/admin.conf
if [ "$role" = master ]; then
  # Without the cluster's configuration, kubeadm would leave out the files of an external etcd. The
  # address is unused, but kubeadm needs one on a machine without a default route.
  cluster=$(kubectl --kubeconfig "$conf" --request-timeout 20s -n kube-system get configmap kubeadm-config \
    -o 'jsonpath={.data.ClusterConfiguration}')
  said=$(printf '%s\n' "$cluster" --- 'apiVersion: kubeadm.k8s.io/v1beta4' 'kind: InitConfiguration' \
    'localAPIEndpoint: {advertiseAddress: 192.0.2.1}' |
    kubeadm init phase upload-certs --upload-certs --kubeconfig "$conf" --config /dev/stdin)
  printf '%s\n' "$said" | sed -n '$s/^/certificate-key /p'
fi
kubeadm token create --kubeconfig "$conf" --ttl 30m --description "lifecycle-join:$node" --print-join-command
