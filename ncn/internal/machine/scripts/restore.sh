# Puts files into their places. Whenever it is killed, each file is the old one or the new one: files are unpacked beside
# their places, in directories that only root may enter, and are renamed when all of them have arrived and are on the disk.
# Arguments: a name for those directories, which begins with ".lifecycle-restore-"; how many directories a killed restore may
# have used, and their paths, relative to /; how many this one uses, and their paths. Then a tar archive on standard input.
# Its last member, NAME/NAME in the first directory that this one uses, lists the steps, in two lines each: what to do, and
# an absolute path. Without the list nothing is changed.
set -eu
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
all() { # runs a command for these directories, 100 at a time: there may be more than arguments for one command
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
all chmod 00700 # five digits: what is unpacked must not inherit a set-group-ID bit
tar --extract --file=- --directory=/ --numeric-owner -p
if [ ! -e "$list" ]; then
  printf 'the archive did not arrive whole; nothing was changed\n' >&2
  exit 65
fi
all sync -f # without -f it would wait for every file system, those of dead servers too
while IFS= read -r step && IFS= read -r path; do
  case $step in
  move)
    from=${path%/*}/$name/${path##*/}
    [ ! "$from" -ef "$path" ] || rm -f "$path" # mv does not replace a file by a link that leads to it
    mv -f "$from" "${path%/*}/"
    ;;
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
