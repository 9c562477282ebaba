# Prints one line per file: its mode and owner ("absent" if it does not exist), the SHA-256 sum of its content or
# symlink target, and its path. For a path that ends in "/.", the device and the mount replace the sum. Changes nothing.
# Arguments: the number of paths, then the paths, relative to /.
set -euf
LC_ALL=C # names are bytes, in any encoding
export LC_ALL
IFS='
'
. enter.sh
print_one() {
  if [ ! -e "$1" ] && [ ! -L "$1" ]; then
    printf 'absent - %s\n' "${1#/}"
    return
  fi
  what=$(stat -c '%f:%u:%g %d' "$1" 2>/dev/null) || what=absent
  case $what:$1 in
  a???:*) sum=$(readlink -n "$1" | sha256sum) ;;
  8*) sum=$(sha256sum <"$1") || return ;;
  4*/.) sum=${what#* }@$(print_mount_id "$1") ;;
  *) sum=- ;;
  esac
  printf '%s %s %s\n' "${what% *}" "${sum%% *}" "${1#/}"
}
for_each() { tr '\n' '\0' | xargs -0 -r "$@" 2>/dev/null || :; } # a volume has too many files for a process each
read -r count
paths=$(sed 's|^|/|')
[ "$count" -gt 0 ] || exit 0
set -- sha256sum
# OpenSSL uses the processor's SHA instructions, and is then four times as fast.
case $(openssl dgst -sha256 -r </dev/null 2>/dev/null) in e3b0c442*) set -- openssl dgst -sha256 -r ;; esac
modes=$(printf '%s\n' "$paths" | for_each stat -c '%f:%u:%g %n') # the first digit is the type: inode(7)
sums=$(printf '%s\n' "$modes" | sed -n 's/^8[^ ]* //p' | for_each "$@")
# A line starts with "?" if the file needs a look of its own: it is a link, is missing, or its name was escaped.
lines=$(printf '%s\n' "$modes" "$sums" "$paths" | awk '
  { at = index($0, "/"); path = substr($0, at) }
  at > 1 { if ($1 ~ /:/) mode[path] = $1; else if (path !~ /\\/) sum[path] = $1 }
  at == 1 {
    if (path in mode && path in sum) print mode[path], sum[path], substr(path, 2)
    else if (!(path in mode) || mode[path] ~ /^[8a]/ || path ~ /\/\.$/) print "?" path
    else print mode[path], "-", substr(path, 2)
  }')
lines=$(for line in $lines; do
  case $line in '?'*) print_one "${line#?}" || exit ;; *) printf '%s\n' "$line" ;; esac
done)
printf '%s\n' "$lines" # in few writes, because each becomes an SSH packet
