# Prints this node's public host keys. Changes nothing.
set -eu
cat /etc/ssh/ssh_host_*_key.pub
