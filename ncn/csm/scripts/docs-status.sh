# Prints "installed" if the given version of an rpm package is installed, and "absent" otherwise. Changes nothing.
# Arguments: the package's name; its NEVRA (name, version and architecture, as rpm -q prints them).
set -eu
IFS= read -r name
IFS= read -r nevra
. exit-if-installed.sh
printf 'absent\n'
