# Installs a documentation rpm, and prints "installed" once rpm lists that version.
# Arguments: the package's name; its NEVRA (name, version and architecture, as rpm -q prints them); its SHA-256 sum. The
# package follows on standard input.
# Exits with 65 if the package is incomplete or not listed afterwards, and with 75 if rpm fails.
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
. exit-if-installed.sh
printf 'rpm does not have %s after it installed it\n' "$nevra" >&2
exit 65
