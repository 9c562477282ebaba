# Prints "installed" if the given version of an rpm package is installed, and "absent" otherwise. Changes nothing.
# Arguments: the package's name; its NEVRA (name, version and architecture, as rpm -q prints them).
set -eu
IFS= read -r name
IFS= read -r nevra
for have in $(rpm -q --queryformat '%{NEVRA} ' "$name"); do
  if [ "$have" = "$nevra" ]; then
    printf 'installed\n'
    exit 0
  fi
done
printf 'absent\n'
