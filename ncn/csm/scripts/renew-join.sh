# Renews the Kubernetes join commands, as the first master's hourly cron job does. CSM's script always exits with status
# 0, so success is verified from the files. Prints "uploaded" if the script also uploaded the certificates with the key
# in the control plane join command; kubeadm prints the key after an upload.
set -eu
script=/srv/cray/scripts/kubernetes/token-certs-refresh.sh
dir=/etc/cray/kubernetes
if ! [ -f "$script" ]; then
  printf '%s is not there\n' "$script" >&2
  exit 66
fi
before=$(cat "$dir/join-command" 2>/dev/null) || true
said=$(bash "$script" </dev/null) || true
for file in join-command join-command-control-plane; do
  if ! grep -q 'kubeadm join' "$dir/$file"; then
    printf '%s did not write %s\n' "$script" "$dir/$file" >&2
    exit 70
  fi
done
if [ "$(cat "$dir/join-command")" = "$before" ]; then
  printf '%s wrote no new token into %s\n' "$script" "$dir/join-command" >&2
  exit 70
fi
join=$(cat "$dir/join-command-control-plane")
key=${join##*--certificate-key }
case $said in
*"${key:-no key}"*) printf 'uploaded\n' ;;
esac
