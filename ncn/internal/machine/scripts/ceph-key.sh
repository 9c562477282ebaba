# Prints the public key with which Ceph reaches its hosts. Changes nothing.
set -eu
ceph cephadm get-pub-key
