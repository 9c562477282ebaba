# Prints the public SSH key that cephadm uses to reach its hosts. Changes nothing.
set -eu
ceph cephadm get-pub-key
