# Writes a tar archive of the given paths to standard output, and lists missing paths on standard error. Changes
# nothing.
# Arguments: the number of paths, then the paths, relative to /.
set -eu
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
IFS= read -r count
set --
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "/$path" ] || [ -L "/$path" ]; then
    for kept in "$@"; do
      case $path in
      "$kept"/*) continue 2 ;; # tar would store it twice
      esac
    done
    set -- "$@" "$path"
  else
    printf 'absent %s\n' "$path" >&2
  fi
done
if [ "$#" -eq 0 ]; then # write an empty archive, because no output at all would look truncated
  exec head -c 1024 /dev/zero
fi
# Suppress the warnings about skipped sockets: only the end of a long output is kept, and the list of missing paths
# comes first. Exclude leftovers from a killed restore. 64 KiB records fill the pipe to sshd in one write.
# The caller reads the names of changed files from the warnings, so do not quote them.
case $(tar --version) in
*GNU*) set -- --blocking-factor=128 --sort=name --no-unquote --quoting-style=literal --warning=no-file-ignored \
  '--exclude=.lifecycle-restore-*' -- "$@" ;;
*) set -- -- "$@" ;;
esac
exec tar --create --file=- --directory=/ --numeric-owner "$@"
