# Deploys the monitoring of a Ceph cluster, from a node that has the keys of its administrator.
set -eu
ceph orch apply node-exporter
ceph orch apply alertmanager
