# Prints this master's kubeconfig, which is a secret. Changes nothing.
set -eu
cat /etc/kubernetes/admin.conf
