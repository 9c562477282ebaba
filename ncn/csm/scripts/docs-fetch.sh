# Prints the documentation package, from the place where CSM keeps it. Changes nothing.
set -eu
cat /root/docs-csm-latest.noarch.rpm
