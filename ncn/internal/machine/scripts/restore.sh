# Restores files from an archive. If the script is killed at any point, each file is either the old or the new version:
# files are unpacked into one root-only staging directory per mount, and are renamed only after all of them have been
# synced to disk.
# Arguments:
#   how the names of the staging directories begin, which is with ".lifecycle-restore-"
#   the number of directories that a killed restore may have used, then their paths, relative to /
#   the number of mounts, then a directory on each
# A tar archive follows on standard input. The name of each member starts with the number of its mount, from 0. The last
# member, 0/steps, has two lines per step: the operation and an absolute path. If it is missing, nothing is changed.
set -eu
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
umask 077
. enter.sh
remove_leftovers() {
  for left in .lifecycle-restore-*; do
    case $left in "$name"*) ;; *) [ ! -e "$left" ] || rm -rf "./$left" ;; esac
  done
}
print_mount() { printf '%s@%s' "$(stat -c %d .)" "$(print_mount_id .)"; } # btrfs subvolumes differ in the device
# Sets $place to the nearest directory at or above the current one that is on its mount, and whose whole path only root
# can change. There is none if a user owns the mount point.
find_place() {
  mount=$(print_mount) below=${PWD#/}/ place=
  cd /
  while :; do
    if is_root_only; then
      [ "$(print_mount)" != "$mount" ] || place=$PWD
    else # in a sticky directory of root's, such as /tmp, users cannot rename root's entries
      case $(stat -c %f:%u:%g .) in 4[2367abef]??:0:*) place= ;; *) break ;; esac
    fi
    [ -n "${below%%/*}" ] || break
    descend "${below%%/*}"
    below=${below#*/}
  done
}
# Creates the staging directory for mount $1 near directory $2. Sets $staging to a path to it that no user can redirect.
create_staging() {
  enter "$2"
  find_place
  enter "${place:-$2}"
  remove_leftovers
  mkdir "$name-$1"
  descend "$name-$1"
  case $(stat -c %f:%u:%g .) in *:0:*) ;; *) refuse_link "$PWD" 'check who has replaced it' ;; esac
  staging=$PWD
  if [ -z "$place" ]; then # the directory can be renamed, so a process stays in it
    while kill -0 $$; do (cd / && sleep 1); done </dev/null >/dev/null 2>&1 &
    holders="$holders $!" staging=/proc/$!/cwd
  fi
  stagings=$stagings$staging/$1$nl$PWD$nl
  chmod 00700 . # five digits clear the set-group-ID bit, which unpacked files must not inherit
  [ -n "$is_gnu" ] || setfacl -k . 2>/dev/null || : # nor an ACL, which GNU tar removes by itself
  if [ "$(echo *)" != '*' ]; then # a default ACL overrides the umask
    printf 'another user has written to %s; end their processes, and try again\n' "$PWD" >&2
    exit 65
  fi
  mkdir "$1"
  [ -n "$place" ] || [ "$staging" -ef . ] || refuse_link "$staging" 'mount /proc'
}
clean_up() {
  set -f
  IFS=$nl
  cd /
  [ -z "$stagings" ] || rm -rf $stagings
  unset IFS
  [ -z "$holders" ] || kill $holders
}
sync_all() { # without -f, sync would wait for every file system, including those on dead servers
  for staged in "$first"/*; do sync -f "$staged/."; done
}
extract() { # GNU tar only warns if the file system has no ACLs or attributes; the caller checks them
  [ -z "$is_gnu" ] || set -- --acls --xattrs '--xattrs-include=*' --warning=no-xattr-write --blocking-factor=128 "$@"
  tar --extract --file=- --numeric-owner -p "$@"
}
move_here() { # with one process for all entries of a staged directory
  from=$1
  set --
  for file in "$from"/* "$from"/.[!.]* "$from"/..?*; do
    [ -e "$file" ] || [ -L "$file" ] || continue
    [ ! "$file" -ef "./${file##*/}" ] || rm -f "./${file##*/}" # mv refuses to replace a file with a link to it
    set -- "$@" "$file"
  done
  # The files get the label that they would have inherited here, such as the container_file_t of a volume.
  [ -z "$has_selinux" ] || chcon -R -h --reference=. "$@" 2>/dev/null || :
  # Up to 0.1, the mv of uutils skips a link whose target is missing, as a staged link's often is (uutils/coreutils,
  # issue 8044). With -T it moves one, but not onto a link to a directory. Any other error occurs again.
  mv -f "$@" ./ 2>/dev/null || for file in "$@"; do
    [ -e "$file" ] || [ -L "$file" ] || continue
    [ -e "$file" ] || [ ! -d "./${file##*/}" ] || rm -f "./${file##*/}"
    mv -fT "$file" "./${file##*/}"
  done
}
nl='
'
stagings= holders= is_gnu= has_selinux=
case $(tar --version) in *GNU*) is_gnu=yes ;; esac
[ ! -e /sys/fs/selinux/enforce ] || has_selinux=yes
trap clean_up EXIT

IFS= read -r name
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r dir
  count=$((count - 1))
  enter "/$dir"
  remove_leftovers
done
IFS= read -r count
number=0
set --
while [ "$number" -lt "$count" ]; do
  IFS= read -r dir
  create_staging "$number" "/$dir"
  if [ "$number" -eq 0 ]; then first=$staging; else ln -s "$staging/$number" "$first/$number"; fi
  # With the fix for CVE-2025-45582, GNU tar does not follow those links, so it changes to each staging directory.
  [ -z "$is_gnu" ] || [ "$count" -eq 1 ] || set -- "$@" "--directory=$staging" "$number"
  number=$((number + 1))
done

cd "$first"
extract "$@"
if [ ! -e 0/steps ]; then
  printf 'the archive did not arrive whole; nothing was changed\n' >&2
  exit 65
fi
sync_all
while IFS= read -r step && IFS= read -r path; do
  file=${path##*/} value=${step#* }
  case $step in move*) enter "$path" ;; *) enter "${path%/*}" ;; esac
  case $step in mode* | owner* | attributes*) descend "$file" ;; esac
  case $step in
  move*) move_here "$first/$value" ;;
  aside*) rmdir "./$file" 2>/dev/null || mv -T "./$file" "./$value" ;; # the new name may be a link
  remove) rm -f "./$file" ;;
  mode*) chmod "$value" . ;;
  owner*) chown "$value" . ;;
  attributes*) extract <"$first/$value" ;; # an archive of just "./"
  esac
done <"$first/0/steps"
# A renamed file keeps its SELinux label. restorecon does nothing if SELinux is disabled. Without -F, it preserves
# customizable types, such as container_file_t.
if command -v restorecon >/dev/null; then
  restorecon -i -f - <"$first/0/existing"
  restorecon -i -R -f - <"$first/0/moved"
fi
sync_all
