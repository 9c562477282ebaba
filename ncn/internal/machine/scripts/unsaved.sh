# Lists the locations that hold non-empty files outside the given patterns. Needs GNU find. Changes nothing.
# Arguments: the number of patterns, then the patterns. They must cover the mounts of kept disks, because
# -xdev would also skip btrfs subvolumes.
# Prints one line per location, with control characters in names replaced by question marks:
#   FILES BYTES LOCATION<TAB>LARGEST_FILE
# The last line is "complete", unless a directory that still exists could not be read.
set -eu
export LC_ALL=C

# Network and virtual file systems are not erased. Loop devices and overlays store their data in files that we do see.
# The many mounts of pods are left out, because their parents are skipped anyway and each pattern slows find down.
mounts=$(awk '
  $2 == "/" || $2 ~ "^/(run|var/lib/kubelet)/" { next }
  $1 !~ "^/dev/" || $1 ~ "^/dev/((loop|nbd|rbd|sr|zram)[0-9]|fuse$)" { print $2 }' /proc/self/mounts)
mounts=$(printf '%s\n' "$mounts" | sed 's/\\040/ /g')
diskless=$(printf '%s\n' "$mounts" | sed 's/[][*?\\]/\\&/g')

# is_harmless STATUS STDERR succeeds if find failed only on paths that were deleted or are skipped. Despite
# -ignore_readdir_race, find reports a directory that is gone when it tries to open it. It also examines the mount
# points that it skips, which fails for a user's or a disconnected FUSE mount.
is_harmless() {
  [ "$1" = 1 ] && printf '%s\n' "$mounts" "$2" | awk -F "'" '/^\// { skipped[$0] = 1; next }
    !(NF == 3 && $2 in skipped) && !/^find: \047.*\047: No such file or directory$/ { exit 1 }'
}

IFS= read -r count
{ head -n "$count" && printf '%s\n' "$diskless"; } | {
  set -- -name '.lifecycle-restore-*'
  while IFS= read -r pattern; do
    # A wildcard of -path also matches slashes, so exclude the paths that are deeper than the pattern.
    deeper='/*' rest=$pattern
    while [ "${rest#*/}" != "$rest" ]; do rest=${rest#*/} deeper="$deeper/*"; done
    set -- "$@" -o -path "$pattern" ! -path "$deeper"
  done
  if errors=$(find / -ignore_readdir_race '(' "$@" ')' -prune -o -type f -size +0 -printf '%s %p\0' 2>&1 >&3) ||
    is_harmless "$?" "$errors"; then
    printf 'complete\0'
  fi
} 3>&1 | tr '\0\1-\37' '\n[?*]' | awk '
  BEGIN { shared = "^(/(etc|home|media|mnt|opt|srv|usr(/local)?|var(/(lib(/private)?|local|opt|snap|spool))?))?$" }
  $0 == "complete" { complete = 1; next }
  {
    size = $1 + 0; file = substr($0, index($0, "/")); depth = split(file, part, "/"); at = ""
    for (i = 2; i <= depth && at ~ shared; i++) at = at "/" part[i]
    files[at]++; bytes[at] += size
    if (size > most[at]) { most[at] = size; largest[at] = file }
  }
  END {
    for (at in files) printf "%d %.0f %s\t%s\n", files[at], bytes[at], at, largest[at]
    if (complete) print "complete"
  }'
