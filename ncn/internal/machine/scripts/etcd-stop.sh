# Stops etcd on a master that has left the cluster.
set -eu
systemctl disable --now etcd.service
