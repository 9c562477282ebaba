# Archives Ceph's crash reports, so that they no longer cause a warning. ceph crash ls still lists them.
set -eu
ceph crash archive-all
