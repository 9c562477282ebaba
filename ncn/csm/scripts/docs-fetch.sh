# Writes the docs-csm package to standard output. Changes nothing.
set -eu
cat /root/docs-csm-latest.noarch.rpm
