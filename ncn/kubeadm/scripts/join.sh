# Runs kubeadm join, or resumes a join that this script started. Never deletes the node's data.
# Argument: whether the kubelet has registered (yes or no). Input: the JoinConfiguration on one
# line, which is secret. Exit status 75 means that another join is running.
set -eu
IFS= read -r registered
IFS= read -r config # fails if the input is cut off
dir=/var/lib/lifecycle/kubeadm
run=/run/lifecycle-kubeadm
etc=/etc/kubernetes
mkdir -p "$dir"
[ -d "$run" ] || mkdir -m 700 "$run"
exec 9>>"$run/lock"
flock -w 5 9 || exit 75
trap 'rm -f "$run/join.json" "$run/output"' EXIT
trap : HUP INT TERM PIPE # survive a lost connection, so that the result is recorded

record() {
  echo "$2" >"$dir/$1.new"
  sync -d "$dir/$1.new"
  mv "$dir/$1.new" "$dir/$1"
  sync -f "$dir"
}

# The first boot may still be starting the container runtime, or installing kubeadm.
timeout 300 systemctl is-system-running --wait >/dev/null 2>&1 || true
if ! command -v kubeadm >/dev/null; then
  echo "kubeadm is not installed" >&2
  exit 69
fi

# A recorded stage is valid only on the system that wrote it. Without one, any kubeadm files came
# from a backup. They would make the join fail, and an old etcd manifest could start a second
# cluster.
system="$(findmnt -no UUID / || true) $(cat /etc/machine-id)"
if ! [ -s "$dir/stage" ] || [ "$(cat "$dir/system")" != "$system" ]; then
  if [ -e "$etc/manifests/etcd.yaml" ]; then
    data=$(sed -n 's/^ *- --data-dir=//p' "$etc/manifests/etcd.yaml")
    if [ -d "${data:=/var/lib/etcd}/member" ]; then
      echo "$data has the data of an etcd member; if that member has left its cluster, move the data away" >&2
      exit 65
    fi
  fi
  rm -f "$dir/stage"
  for file in manifests/etcd.yaml manifests/kube-apiserver.yaml manifests/kube-controller-manager.yaml \
    manifests/kube-scheduler.yaml admin.conf controller-manager.conf scheduler.conf bootstrap-kubelet.conf \
    kubelet.conf pki/ca.crt; do
    [ -e "$etc/$file" ] || continue
    [ -d "$dir/replaced" ] || mkdir -m 700 "$dir/replaced"
    mv "$etc/$file" "$dir/replaced/"
  done
  record system "$system"
fi
record stage begun

# If these files exist, an earlier attempt passed the preflight checks, which would now fail on the
# files that it left. The kubelet-start phase fails if the Node is ready. kubeadm can repeat all
# other phases, and keeps an etcd member that it has already added.
skip=
if [ -e "$etc/pki/ca.crt" ] || [ -e "$etc/bootstrap-kubelet.conf" ]; then
  skip=preflight
  if [ "$registered" = yes ] && [ -e "$etc/kubelet.conf" ]; then skip=$skip,kubelet-start; fi
fi
(
  umask 077
  printf '%s\n' "$config" >"$run/join.json"
  : >"$run/output"
)
if ! kubeadm join --config "$run/join.json" ${skip:+"--skip-phases=$skip"} </dev/null >"$run/output" 2>&1; then
  tail -n 12 "$run/output" | sed -E 's/[a-z0-9]{6}\.[a-z0-9]{16}|[0-9a-f]{64}/[redacted]/g' >&2
  exit 70
fi
record stage joined
