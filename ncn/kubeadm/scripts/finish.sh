# Removes the taint from the kubelet's flags and records that the join is finished. The kubelet
# needs no restart, because it uses the flag only when creating its Node. Argument: the taint's key.
set -eu
IFS= read -r key
dir=/var/lib/lifecycle/kubeadm
flags=/var/lib/kubelet/kubeadm-flags.env
sed -i "s| *--register-with-taints=$key:NoSchedule||" "$flags"
if grep -qF "$key" "$flags"; then
  echo "$flags still has the taint $key; take it out" >&2
  exit 70
fi
rm -f /run/lifecycle-kubeadm/join.json /run/lifecycle-kubeadm/output # left if join.sh was killed
echo finished >"$dir/stage.new"
sync -d "$flags" "$dir/stage.new"
mv "$dir/stage.new" "$dir/stage"
sync -f "$dir"
