# Prints the container images of Ceph's daemons and monitoring stack, one per line. Changes nothing.
set -eu
ceph config get mgr container_image
for daemon in prometheus node_exporter alertmanager grafana; do
  ceph config get mgr "mgr/cephadm/container_image_$daemon"
done
