# Promotes this master to first master, from which other nodes copy what they need to join Kubernetes. CSM's script
# always exits with status 0, so success is verified from the files: each run writes a new token to them.
set -eu
for script in /usr/share/doc/csm/upgrade/scripts/k8s/promote-initial-master.sh /usr/share/doc/csm/upgrade/*/scripts/k8s/promote-initial-master.sh; do
  [ ! -f "$script" ] || break
done
if ! [ -f "$script" ]; then
  printf 'promote-initial-master.sh is not installed: install the package docs-csm\n' >&2
  exit 66
fi
dir=/etc/cray/kubernetes
before=$(cat "$dir/join-command" "$dir/join-command-control-plane" 2>/dev/null) || true
bash "$script" >&2 || true
for file in certificate-key join-command join-command-control-plane; do
  if ! [ -s "$dir/$file" ]; then
    printf '%s did not write %s\n' "$script" "$dir/$file" >&2
    exit 70
  fi
done
if [ "$(cat "$dir/join-command" "$dir/join-command-control-plane")" = "$before" ]; then
  printf '%s wrote no new token into %s\n' "$script" "$dir/join-command" >&2
  exit 70
fi
if grep -q ' ' "$dir/certificate-key"; then # the script uses kubeadm's last line as the key, even after an error
  printf '%s did not upload the certificates: see %s\n' "$script" "$dir/certificate-key" >&2
  exit 70
fi
