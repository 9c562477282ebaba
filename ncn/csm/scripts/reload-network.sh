# Reloads a network interface with its restored configuration. Argument: the interface.
set -eu
IFS= read -r interface
wicked ifreload "$interface"
