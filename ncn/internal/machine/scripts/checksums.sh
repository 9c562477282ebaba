# Prints one line per file: its mode and owner ("absent" if it does not exist), the SHA-256 sum of its content or
# symlink target, and its path. Changes nothing.
# Arguments: the number of paths, then the paths, relative to /.
set -eu
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
nl='
'
print_one() {
  what=$(stat -c %f:%u:%g "$1" 2>/dev/null) || what=absent
  if [ -L "$1" ]; then
    sum=$(readlink -n "$1" | sha256sum)
  elif [ -f "$1" ]; then
    sum=$(sha256sum <"$1")
  else
    sum=-
  fi
  printf '%s %s %s\n' "$what" "${sum%% *}" "${1#/}"
}
sum_regular_files() { # the first digit of a mode is the type: inode(7)
  for what in $modes; do
    case $what in 8*) set -- "$@" "$1" ;; esac
    shift
  done
  [ $# -eq 0 ] || sha256sum "$@"
}
print_batch() { # a volume has too many files to start processes for each one
  [ $# -gt 0 ] || return 0
  if modes=$(stat -c %f:%u:%g "$@" 2>/dev/null) && sums=$(sum_regular_files "$@" 2>/dev/null); then
    for what in $modes; do
      case $what in
      8*)
        sum=${sums%% *}
        sums=${sums#*"$nl"}
        printf '%s %s %s\n' "$what" "${sum#[!0-9a-f]}" "${1#/}" # a backslash marks an escaped name
        ;;
      a*) print_one "$1" ;;
      *) printf '%s - %s\n' "$what" "${1#/}" ;;
      esac
      shift
    done
  else # a file has vanished, or cannot be read
    for file in "$@"; do print_one "$file"; done
  fi
}
IFS= read -r count
set --
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "/$path" ] || [ -L "/$path" ]; then
    set -- "$@" "/$path"
    [ $# -eq 50 ] || continue
    print_batch "$@"
  else
    print_batch "$@"
    printf 'absent - %s\n' "$path"
  fi
  set --
done
print_batch "$@"
