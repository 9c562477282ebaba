# Tells "installed" when a version of an rpm package is installed, and else "absent". Arguments: the package's name; its
# name, version and architecture as rpm -q tells them (NEVRA). Changes nothing.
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
