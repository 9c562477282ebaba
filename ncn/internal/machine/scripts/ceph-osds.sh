# Prints Ceph's fsid, its OSDs with their hosts and usage, and its pools. Changes nothing.
set -eu
ceph fsid
ceph osd df tree --format json
ceph osd pool ls detail --format json
