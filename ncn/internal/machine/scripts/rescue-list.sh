# Lists the candidates for a rescue copy: the files, links and directories of the system's own file systems that no
# package has installed. Needs GNU find. Changes nothing.
# Arguments: the number of patterns to skip, then the patterns, as for unsaved.sh.
# Prints the node's time and then one line per entry. Times are in seconds, and \001 stands for a newline in a name:
#   now TIME
#   TYPE BYTES MTIME CTIME PATH
# The last line is "complete", or else "error MESSAGE".
set -eu
export LC_ALL=C

# Other file systems are not erased, hold a cache, or are a loss of their own. -xdev would also skip the system's btrfs
# subvolumes. The many mounts of pods are left out, because their parents are skipped and each pattern slows find down.
mounts=$(awk '
  $2 == "/" || $2 == "/etc" || $2 ~ "^/(run|var/lib/kubelet)/" { next }
  { is_local = $3 == "zfs" || ($1 ~ "^/dev/" && $1 !~ "^/dev/((loop|nbd|rbd|sr|zram)[0-9]|fuse$)") }
  !is_local || $2 !~ "^/(boot|home|opt|root|srv|var|var/(lib|mail|spool)|(etc|usr|var/log)(/.*)?)$" { print $2 }
' /proc/self/mounts)
mounts=$(printf '%s\n' "$mounts" | sed 's/\\040/ /g')
others=$(printf '%s\n' "$mounts" | sed 's/[][*?\\]/\\&/g')

merged=
[ ! -L /bin ] || merged=/usr # a package may then name /bin/sh for /usr/bin/sh

echo "now $(date +%s)"
IFS= read -r count
{ head -n "$count" && printf '%s\n' "$others"; } | {
  set -- -name '.lifecycle-restore-*' -o -name __pycache__
  while IFS= read -r pattern; do
    deeper='/*' rest=$pattern
    while [ "${rest#*/}" != "$rest" ]; do rest=${rest#*/} deeper="$deeper/*"; done
    set -- "$@" -o -path "$pattern" ! -path "$deeper"
  done

  # Without a usable package database, every file is listed.
  { cat /var/lib/dpkg/info/*.list || rpm -qal || true; } 2>/dev/null
  printf '\nend-of-packages\n'

  {
    status=0
    errors=$(find / -ignore_readdir_race '(' "$@" ')' -prune -o '(' -type f -o -type l -o -type d ')' \
      -printf '%y %s %Ts %Cs %p\0' 2>&1 >&3) || status=$?
    # find also examines the mount points that it skips, which fails for a user's or a disconnected FUSE mount.
    error=$(printf '%s\n' "$mounts" "$errors" | awk -F "'" '/^\// { skipped[$0] = 1; next }
      NF && !(NF == 3 && $2 in skipped) && !/^find: \047.*\047: No such file or directory$/ && !count++')
    if [ -z "$error" ] && { [ "$status" = 0 ] || [ -n "$errors" ]; } && [ "$status" -le 1 ]; then
      printf 'complete\0'
    else
      printf 'error %s\0' "${error:-find has exited with status $status}"
    fi
  } 3>&1 | tr '\0\n' '\n\1'
} | awk -v merged="$merged" '
  !has_packages {
    has_packages = $0 == "end-of-packages"
    # People edit the files that packages put into these directories, such as /root/.bashrc.
    if ($0 !~ "^/(etc|home|root|var)(/|$)") owned[$0] = 1
    if ($0 ~ "^/(s?bin|lib[^/]*)/") owned[merged $0] = 1
    next
  }
  length($1) > 1 || !(substr($0, index($0, "/")) in owned)'
