# Receives a controller's directory, and moves it into place only after verifying its checksums.
# Argument: its absolute path. A tar archive of PATH.incoming follows on standard input, with
# SHA256SUMS as its last member. After exit status 75, the directory may or may not exist.
set -eu
umask 077
IFS= read -r dir
new=$dir.incoming
rm -rf "$new"
mkdir -p "$new"
trap 'rm -rf "$new"' EXIT
tar --extract --file=- --directory=/ --numeric-owner -p
if [ ! -e "$new/SHA256SUMS" ]; then
  printf 'the archive did not arrive whole\n' >&2
  exit 65
fi
if [ -e "$dir/SHA256SUMS" ] && [ "$(sha256sum <"$dir/SHA256SUMS")" = "$(sha256sum <"$new/SHA256SUMS")" ]; then
  sync -f "$dir" || exit 75
  exit 0 # an earlier attempt has succeeded, and its copy may be in use
fi
if [ -e "$dir" ] && [ ! -e "$dir/journal/moved" ]; then
  printf '%s exists; choose another directory\n' "$dir" >&2
  exit 73
fi
sync -f "$new"
while IFS= read -r line; do
  if [ "$(sha256sum <"$new/${line#*  }")" != "${line%%  *}  -" ]; then
    printf 'the copy of %s differs\n' "${line#*  }" >&2
    exit 65
  fi
done <"$new/SHA256SUMS"
[ ! -e "$dir" ] || mv -f "$dir" "$dir.old-$$" # left by a controller that has moved away
mv -f "$new" "$dir"
sync -f "$dir" || exit 75
