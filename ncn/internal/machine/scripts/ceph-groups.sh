# Prints the state and the OSDs of each placement group, and the sums of their objects. Changes nothing.
set -eu
ceph pg dump pgs_brief --format json
ceph pg dump sum --format json
