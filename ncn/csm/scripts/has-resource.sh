# Prints yes if this node has a file or a working service, and otherwise no. Changes nothing.
# Argument: one of the names below.
set -eu
IFS= read -r what
runs() { systemctl is-enabled --quiet "$1" && systemctl is-active --quiet "$1"; }
offers() {
  case $what in
  admin.conf) [ -s /etc/kubernetes/admin.conf ] ;;
  ceph.conf) [ -s /etc/ceph/ceph.conf ] && [ ! -e /var/lib/lifecycle/wiped ] ;;
  encryption-keys) grep -q 'secret:' /etc/cray/kubernetes/encryption/current.yaml ;;
  spire-agent) runs spire-agent.service ;;
  s3-balancer)
    runs haproxy.service && runs keepalived.service &&
      curl --fail --silent --noproxy '*' --max-time 10 --url http://127.0.0.1/
    ;;
  kubeadm-certs)
    kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout 20s \
      get --raw /api/v1/namespaces/kube-system/secrets/kubeadm-certs
    ;;
  secrets) # admin.conf names the shared address of all masters
    kubectl --kubeconfig /etc/kubernetes/admin.conf --server https://127.0.0.1:6443 --tls-server-name kubernetes \
      --request-timeout 20s get --raw /api/v1/namespaces/kube-system/secrets
    ;;
  *) exit 64 ;;
  esac
}
if offers >/dev/null; then
  printf 'yes\n'
else
  printf 'no\n'
fi
