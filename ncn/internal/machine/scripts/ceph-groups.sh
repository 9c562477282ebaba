# Prints the state and OSDs of each placement group, and the total object counts. Changes nothing.
set -eu
ceph pg dump pgs_brief --format json
ceph pg dump sum --format json
