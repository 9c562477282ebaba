# Lists what a backup of the given paths would contain, and then prints the files and links that were created or changed
# after the first boot of this installation. Reads no content, and changes nothing.
# The listing needs GNU tar. It has tar's line for each entry, followed by "  x: SIZE NAME" for each extended attribute.
# "unlisted PATH" means that tar has failed.
# Arguments: the identity file or an empty line, the number of paths, then the paths, relative to /.
set -eu
LC_ALL=C
export LC_ALL
list() { # for an archive in /dev/null, tar reads no content; its status is 1 if a file changes meanwhile
  tar --create --file=/dev/null --directory=/ --numeric-owner -vvv --xattrs '--xattrs-include=*' \
    --quoting-style=c --no-unquote --warning=none '--exclude=.lifecycle-restore-*' -- "$@" ||
    [ $? -eq 1 ] || printf '\nunlisted %s\n' "$@"
}
IFS= read -r identity
since=/etc/cloud/cloud-init.disabled # CSM writes this file at the end of the first boot
[ -e "$since" ] || since=$identity
if [ -z "$identity" ]; then
  since=/var/lib/lifecycle/installed
  [ -e "$since" ] || since=/etc/machine-id
fi
IFS= read -r count
set --
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "/$path" ] || [ -L "/$path" ]; then
    set -- "$@" "$path"
  fi
done
[ $# -gt 0 ] || exit 0
case $(tar --version) in
*GNU*) list "$@" ;; # one run for all paths, so that tar sees the hard links between them
esac
for path in "$@"; do
  find "/$path" '(' -type f -o -type l ')' -cnewer "$since"
done
