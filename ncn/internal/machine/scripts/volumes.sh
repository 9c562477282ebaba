# Resolves the given paths. Arguments: the number of paths, then the absolute paths. Changes nothing. Prints:
#   mount TARGET TYPE     for each file system, oldest first; findmnt escapes blanks as \x20
# Then, for each path:
#   link PATH             for each symbolic link along the way
#   STATE PATH            absent, empty, data, device or special, and the resolved path (for a device, its lsblk name)
set -eu
mounted=$(findmnt -rno TARGET,FSTYPE)
printf '%s\n' "$mounted" | while IFS= read -r line; do printf 'mount %s\n' "$line"; done
resolve() { # sets real, as path_resolution(7) describes
  real='' rest=$1/ hops=0
  while [ -n "$rest" ]; do
    name=${rest%%/*} rest=${rest#*/}
    if [ "$name" = .. ]; then
      real=${real%/*}
    elif [ "${name:-.}" = . ]; then
      continue
    elif [ -L "$real/$name" ] && [ "$hops" -lt 40 ]; then
      printf 'link %s\n' "$real/$name"
      to=$(readlink "$real/$name")
      rest=$to/$rest hops=$((hops + 1))
      case $to in /*) real='' ;; esac
    else
      real=$real/$name
    fi
  done
  real=${real:-/}
}
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  resolve "$path"
  state=data # even if the path cannot be read
  if [ -b "$real" ]; then
    state=device
    real=$(lsblk --nodeps --noheadings --paths --output NAME "$real" || printf '%s' "$real")
  elif [ -d "$real" ]; then
    if first=$(find "$real" -mindepth 1 -maxdepth 1 ! -name lost+found -print -quit) && [ -z "$first" ]; then state=empty; fi
  elif [ -e "$real" ]; then
    [ -f "$real" ] || state=special
  else
    case $(LC_ALL=C find "$real" -maxdepth 0 2>&1) in *'No such file or directory' | *'Not a directory') state=absent ;; esac
  fi
  printf '%s %s\n' "$state" "$real"
done
