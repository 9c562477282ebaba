# Prints the files and links that were created or changed after the first boot of this installation.
# With GNU tar, it also prints tar's line for each file that has extended attributes, and "  x: SIZE NAME" for each attribute;
# "unlisted PATH" means that tar has failed.
# Arguments: the identity file or an empty line, the number of paths, then the paths, relative to /. Changes nothing.
set -eu
LC_ALL=C
export LC_ALL
attributes() { # for an archive in /dev/null, tar reads no content; its status is 1 if a file changes meanwhile
  tar --create --file=/dev/null --directory=/ --numeric-owner -vvv --xattrs '--xattrs-include=*' --hard-dereference \
    --quoting-style=c --no-unquote --warning=none '--exclude=.lifecycle-restore-*' -- "$1" ||
    [ $? -eq 1 ] || printf '\nunlisted %s\n' "$1"
}
IFS= read -r identity
since=/etc/cloud/cloud-init.disabled # CSM writes this file at the end of the first boot
[ -e "$since" ] || since=$identity
if [ -z "$identity" ]; then
  since=/var/lib/lifecycle/installed
  [ -e "$since" ] || since=/etc/machine-id
fi
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "/$path" ] || [ -L "/$path" ]; then
    find "/$path" '(' -type f -o -type l ')' -cnewer "$since"
    case $(tar --version) in
    *GNU*) attributes "$path" | grep -e '^..........\*' -e '^  x: ' -e '^unlisted ' || [ $? -eq 1 ] ;;
    esac
  fi
done
