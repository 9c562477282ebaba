# Prints the boot ID, the join stage, and whether a socket exists. Changes nothing. Argument: the
# socket's path, or an empty line.
set -eu
IFS= read -r socket
dir=/var/lib/lifecycle/kubeadm
lock=/run/lifecycle-kubeadm/lock
system="$(findmnt -no UUID / || true) $(cat /etc/machine-id)"
if [ -e "$lock" ] && ! flock -n -s 9 9<"$lock"; then
  stage=running
elif [ -s "$dir/stage" ] && [ "$(cat "$dir/system")" = "$system" ]; then
  stage=$(cat "$dir/stage")
elif [ -e /etc/kubernetes/kubelet.conf ]; then
  stage=foreign
else
  stage=new
fi
echo "boot $(cat /proc/sys/kernel/random/boot_id)"
echo "stage $stage"
[ ! -S "$socket" ] || echo "socket yes"
