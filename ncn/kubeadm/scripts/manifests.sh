# Prints the control plane manifests. The output is secret. Changes nothing.
set -eu
print_file() {
  [ -e "$2" ] || return 0
  data=$(base64 -w 0 <"$2")
  echo "$1 $data"
}
for pod in etcd kube-apiserver kube-controller-manager kube-scheduler; do
  for extension in json yml yaml; do
    print_file "$pod" "/etc/kubernetes/manifests/$pod.$extension"
  done
done
echo "complete yes"
