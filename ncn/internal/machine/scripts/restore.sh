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
IFS= read -r name
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r dir
  count=$((count - 1))
  for left in "/$dir"/.lifecycle-restore-*; do
    [ ! -e "$left" ] || rm -rf "$left"
  done
done
IFS= read -r count
list=
while [ "$count" -gt 0 ]; do
  IFS= read -r dir
  count=$((count - 1))
  mkdir "/$dir/$name"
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
all chmod 00700 # five digits clear the set-group-ID bit, which unpacked files must not inherit
tar --extract --file=- --directory=/ --numeric-owner -p
if [ ! -e "$list" ]; then
  printf 'the archive did not arrive whole; nothing was changed\n' >&2
  exit 65
fi
all sync -f # without -f, sync would wait for every file system, including those on dead servers
while IFS= read -r step && IFS= read -r path; do
  case $step in
  move)
    from=${path%/*}/$name/${path##*/}
    [ ! "$from" -ef "$path" ] || rm -f "$path" # mv refuses to replace a file with a link to it
    mv -f "$from" "${path%/*}/"
    ;;
  aside*) rmdir "$path" 2>/dev/null || mv "$path" "${path%/*}/${step#* }" ;;
  remove) rm -f "$path" ;;
  mode*) chmod "${step#* }" "$path" ;;
  owner*) chown "${step#* }" "$path" ;;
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
