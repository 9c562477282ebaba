# Fails unless this master could let a node join. Changes nothing. Argument: worker or master.
# Prints kubeadm's version. For a master, also prints the hosts by which the cluster finds its API
# server, each with its addresses, and the ClusterConfiguration.
set -euf
IFS= read -r role
conf=/etc/kubernetes/admin.conf
version=$(kubeadm version -o short)
kubeadm token list --kubeconfig "$conf" >/dev/null
echo "version $version"
[ "$role" = master ] || exit 0

read_map() { kubectl --kubeconfig "$conf" --request-timeout 20s -n "$1" get configmap "$2" -o "jsonpath={.data.$3}"; }
value() { sed -n -e "s/[\"']//g" -e "s/^ *$1: *//p" | sed -n 1p; }
print_host() {
  host=$(echo "$2" | sed -e 's|^https://||' -e 's|/.*||' -e 's/^\[\(.*\)\].*/\1/' -e 's/^\([^:]*\):[0-9]*$/\1/')
  [ -z "$host" ] || echo "$1 $host $(getent ahosts "$host" | cut -d ' ' -f 1 | sort -u | tr '\n' ' ')"
}
cluster=$(read_map kube-system kubeadm-config ClusterConfiguration)
info=$(read_map kube-public cluster-info kubeconfig)
pki=$(printf '%s\n' "$cluster" | value certificatesDir)
if ! [ -s "$pki/ca.key" ]; then
  echo "$pki/ca.key is missing, so kubeadm cannot upload the certificates" >&2
  exit 66
fi
print_host controlPlaneEndpoint "$(printf '%s\n' "$cluster" | value controlPlaneEndpoint)"
print_host cluster-info "$(printf '%s\n' "$info" | value server)"
print_host admin.conf "$(value server <"$conf")"
echo "configuration $(printf '%s\n' "$cluster" | base64 | tr -d '\n')"
