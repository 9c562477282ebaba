# Writes a tar archive of the given paths to standard output, and lists missing paths on standard error. Changes
# nothing. If the node's tar cannot store ACLs, the output of getfacl precedes the archive.
# Arguments: the number of paths, then the paths, relative to /.
set -euf
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
IFS='
'
list_paths() { # a restore may save more files than fit on a command line
  set -- # the directories so far
  for path in $requested; do
    if [ -e "/$path" ] || [ -L "/$path" ]; then
      for kept in "$@"; do
        case $path in
        "$kept"/*) continue 2 ;; # tar would store it twice
        esac
      done
      [ ! -d "/$path" ] || set -- "$@" "$path"
      printf '%s\n' "$path"
    else
      printf 'absent %s\n' "$path" >&2
    fi
  done
}
# With --sparse, tar takes a file without blocks for one hole, and does not read it. Some network and FUSE file systems
# report no blocks for any file, so that is believed only of ext4, XFS, btrfs, tmpfs and overlayfs; see statfs(2).
may_have_data_without_blocks() {
  probe='head -qc 4096 "$@"; stat -f -c %t "$@" | grep -vxE "ef53|58465342|9123683e|1021994|794c7630"'
  printf '/%s\n' $paths | tr '\n' '\0' | xargs -0 /bin/sh -c 'find "$@" -type f -size +0 -printf "%b %p\0"' sh |
    sed -zn 's/^0 //p' | xargs -0 -r /bin/sh -c "$probe" sh | tr -d '\0' | grep -q ''
}
read -r count
requested=$(cat)
paths=$(list_paths)
if [ -z "$paths" ]; then # write an empty archive, because no output at all would look truncated
  exec head -c 1024 /dev/zero
fi
set -- --create --file=- --directory=/ --numeric-owner
case $(tar --version) in
*GNU*) ;;
*)
  acls=$(getfacl -RPsnpE $(printf '/%s\n' $paths) 2>/dev/null) || :
  [ -z "$acls" ] || printf 'ACLs of the archive\n%s\n\n.\n' "$acls"
  exec tar "$@" -- $paths # BusyBox may lack -T
  ;;
esac
may_have_data_without_blocks 2>/dev/null || set -- "$@" --sparse
# Suppress the warnings about skipped sockets: only the end of a long output is kept, and the list of missing paths
# comes first. Exclude leftovers from a killed restore. 64 KiB records fill the pipe to sshd in one write.
# The caller reads the names of changed files from the warnings, so do not quote them.
# Without times among its pax records, an ordinary file needs one block for its header instead of three.
archive() {
  printf '%s\n' "$paths" | tar "$@" --format=posix --pax-option=delete=atime,delete=ctime,delete=mtime \
    --xattrs '--xattrs-include=*' --blocking-factor=128 --sort=name --no-unquote --quoting-style=literal \
    --warning=no-file-ignored '--exclude=.lifecycle-restore-*' --verbatim-files-from -T -
}
if ! command -v sed >/dev/null; then
  archive "$@"
  exit 0
fi
# No option suppresses the warning that tar prints for every file on a file system without attributes.
status=0
exec 3>&1
messages=$(archive "$@" 2>&1 >&3) || status=$?
[ -z "$messages" ] || printf '%s\n' "$messages" | sed '/: Warning: Cannot [fl]listxattr[at]*: .*ot supported$/d' >&2
exit "$status"
