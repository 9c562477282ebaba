# Installs an rpm package that holds documentation. Arguments: its name; its name, version and architecture as rpm -q tells
# them (NEVRA); its SHA-256. The package follows on standard input. Tells "installed" when that version is. Fails with 65
# when the package did not arrive whole, and with 75 when rpm does not install it now.
set -eu
umask 077
IFS= read -r name
IFS= read -r nevra
IFS= read -r digest
dir=/run/lifecycle/docs
file=$dir/$digest.$$
mkdir -p "$dir"
trap 'rm -f "$file"' EXIT
cat >"$file"
if [ "$(sha256sum <"$file")" != "$digest  -" ]; then
  printf 'the package did not arrive whole\n' >&2
  exit 65
fi
rpm --force -Uvh "$file" >&2 || exit 75
for have in $(rpm -q --queryformat '%{NEVRA} ' "$name"); do
  if [ "$have" = "$nevra" ]; then
    printf 'installed\n'
    exit 0
  fi
done
printf 'rpm does not have %s after it installed it\n' "$nevra" >&2
exit 65
