# Deploys Ceph's monitoring stack. Must run on a node that has the admin keyring.
set -eu
ceph orch apply node-exporter
ceph orch apply alertmanager
