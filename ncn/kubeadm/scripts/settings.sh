# Prints the settings that preserve this node's identity across a new join. Changes nothing. Only
# the values of known flags are printed, because others may be secret.
set -euf
[ -s /etc/kubernetes/kubelet.conf ] || exit 0
echo "joined yes"
flags=/var/lib/kubelet/kubeadm-flags.env
if [ -e "$flags" ]; then
  words=$(sed -e 's/^KUBELET_KUBEADM_ARGS=//' -e "s/[\"']//g" -e 's/\(--[a-z-]*\)  *\([^- ]\)/\1=\2/g' "$flags")
  for word in $words; do
    name=${word%%=*}
    case $name in
    --node-ip | --provider-id | --cloud-provider | --container-runtime-endpoint) echo "${name#--} ${word#*=}" ;;
    --hostname-override | --pod-infra-container-image | --register-with-taints) ;;
    --*) echo "other-flag $name" ;;
    esac
  done
fi
instance=/var/lib/kubelet/instance-config.yaml # since kubeadm 1.34
if [ -e "$instance" ]; then
  sed -n -e 's/"//g' -e 's/^containerRuntimeEndpoint: */container-runtime-endpoint /p' "$instance"
fi
server=/etc/kubernetes/manifests/kube-apiserver.yaml
if [ -e "$server" ]; then
  sed -n -e "s/[\"']//g" \
    -e 's|^ *kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint: *|advertise |p' "$server"
fi
