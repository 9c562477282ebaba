# Writes a tar archive of the named paths to standard output, and names those that do not exist on standard error.
# Arguments: how many paths, then the paths, relative to /. Changes nothing.
set -eu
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
if [ "$#" -eq 0 ]; then # an archive all the same: no output at all would be one that was cut off
  exec head -c 1024 /dev/zero
fi
# Nothing is said of sockets, which are left out: of much output only the end is kept, and what is absent comes first. What a
# killed restore left is no file of the node's. Records of 64 KiB fill the pipe to sshd with one write.
case $(tar --version) in
*GNU*) set -- --blocking-factor=128 --sort=name --no-unquote --warning=no-file-ignored '--exclude=.lifecycle-restore-*' -- "$@" ;;
*) set -- -- "$@" ;;
esac
exec tar --create --file=- --directory=/ --numeric-owner "$@"
