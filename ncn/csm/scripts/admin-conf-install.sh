# Installs a kubeconfig for root. Argument: its SHA-256 sum. The file follows on standard input.
set -eu
IFS= read -r want
mkdir -p /etc/kubernetes
umask 077
new=/etc/kubernetes/.admin.conf
cat >"$new"
sum=$(sha256sum <"$new")
if [ "${sum%% *}" != "$want" ]; then
  rm -f "$new"
  printf 'admin.conf did not arrive whole\n' >&2
  exit 65
fi
mv "$new" /etc/kubernetes/admin.conf
