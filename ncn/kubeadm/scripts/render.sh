# Prints the manifests that kubeadm would write. Writes only to a private directory in memory, and
# removes that directory. Input: kubeadm's configuration. Input and output are secret, and so are
# kubeadm's messages, which can quote the input.
set -eu
dir=$(mktemp -d /run/lifecycle-render.XXXXXX)
trap 'rm -rf "$dir"' EXIT
trap 'exit 1' HUP INT TERM PIPE
cat >"$dir/config"
export KUBEADM_INIT_DRYRUN_DIR="$dir" # kubeadm 1.31 makes a subdirectory
render() { kubeadm init phase "$@" --dry-run --config "$dir/config" >/dev/null 2>&1; }
if ! render control-plane all || ! render etcd local; then
  echo "kubeadm cannot render the ConfigMap kubeadm-config; check it with 'kubeadm config validate'" >&2
  exit 70
fi
for file in $(find "$dir" -name '*.yaml'); do
  data=$(base64 -w 0 <"$file")
  echo "$(basename "$file" .yaml) $data"
done
echo "complete yes"
