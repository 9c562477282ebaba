# Restores files from an archive. If the script is killed at any point, each file is either the old or the new version:
# files are unpacked into root-only staging directories next to their destinations, and are renamed only after all of
# them have been synced to disk.
# Arguments:
#   the name of the staging directories, which begins with ".lifecycle-restore-"
#   the number of directories that a killed restore may have used, then their paths, relative to /
#   the number of directories that this restore uses, then their paths
# A tar archive follows on standard input. Its last member, NAME/NAME in the first of this restore's directories, lists
# the steps, two lines each: the operation and an absolute path. If that list is missing, nothing is changed.
set -eu
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
umask 077
# A user who can write to a directory can replace a subdirectory with a symbolic link at any time. So each step changes
# to its directory first, and then uses only relative names.
refuse_link() {
  printf '%s is a symbolic link that a restore does not follow; %s, and restore again\n' "$1" "$2" >&2
  exit 65
}
is_trusted_link() { # root owns the link, or only root can write to the current directory
  case $(stat -c %f:%u:%g "./$1") in *:0:*) return 0 ;; esac
  case $(stat -c %f:%u:%g .) in *[02468ace][014589cd]:0:*) return 0 ;; esac # the mode is hexadecimal
  return 1
}
descend() { # changes to a subdirectory that is not a link
  expected=${PWD%/}/$1
  [ -L "$1" ] || cd -P "./$1"
  [ "$PWD" = "$expected" ] || [ "$1" = . ] || refuse_link "$expected" 'check who has created it'
}
enter() { # changes to an absolute path, and follows only trusted links, one component at a time
  cd /
  rest=$1/
  while [ -n "$rest" ]; do
    part=${rest%%/*} rest=${rest#*/}
    if [ -z "$part" ]; then
      continue
    elif [ "$part" = .. ]; then
      cd -P ..
    elif [ ! -L "$part" ]; then
      descend "$part"
    elif is_trusted_link "$part"; then
      [ -d "./$part" ] || refuse_link "${PWD%/}/$part" 'make it lead to a directory' # also ends a loop of links
      rest=$(readlink -n "./$part")/$rest
      case $rest in /*) cd / ;; esac
    else
      refuse_link "${PWD%/}/$part" 'remove it or give it to root with chown -h'
    fi
  done
}
IFS= read -r name
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r dir
  count=$((count - 1))
  enter "/$dir"
  for left in .lifecycle-restore-*; do
    [ ! -e "$left" ] || rm -rf "$left"
  done
done
IFS= read -r count
list=
while [ "$count" -gt 0 ]; do
  IFS= read -r dir
  count=$((count - 1))
  enter "/$dir"
  mkdir "$name"
  descend "$name"
  chmod 00700 . # five digits clear the set-group-ID bit, which unpacked files must not inherit
  list=${list:-/$dir/$name/$name}
  printf '%s\n' "/$dir/$name" >>"$list.dirs"
done
all() { # runs a command on the staging directories, 100 at a time to stay within the argument limit
  command=$*
  set --
  while IFS= read -r dir; do
    set -- "$@" "$dir"
    if [ $# -eq 100 ]; then
      $command "$@"
      set --
    fi
  done <"$list.dirs"
  [ $# -eq 0 ] || $command "$@"
}
trap 'all rm -rf' EXIT
tar --extract --file=- --directory=/ --numeric-owner -p
if [ ! -e "$list" ]; then
  printf 'the archive did not arrive whole; nothing was changed\n' >&2
  exit 65
fi
all sync -f # without -f, sync would wait for every file system, including those on dead servers
while IFS= read -r step && IFS= read -r path; do
  [ "$step" != label ] || continue
  enter "${path%/*}"
  file=${path##*/}
  case $step in
  move)
    [ ! "$name/$file" -ef "./$file" ] || rm -f "./$file" # mv refuses to replace a file with a link to it
    mv -f "$name/$file" ./
    ;;
  aside*) rmdir "./$file" 2>/dev/null || mv "./$file" "./${step#* }" ;;
  remove) rm -f "./$file" ;;
  mode*)
    descend "$file"
    chmod "${step#* }" .
    ;;
  owner*)
    descend "$file"
    chown "${step#* }" .
    ;;
  esac
done <"$list"
paths_of() {
  while IFS= read -r step && IFS= read -r path; do
    [ "$step" != "$1" ] || printf '%s\n' "$path"
  done <"$list"
}
# A renamed file keeps the SELinux label of the place where it was unpacked. restorecon does nothing if SELinux is disabled.
# Without -F, it preserves customizable types, such as the container_file_t that a file inherits from its volume.
if command -v restorecon >/dev/null; then
  paths_of label | restorecon -i -f -
  paths_of move | restorecon -i -R -f -
fi
all sync -f
