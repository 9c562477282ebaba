# Prints what the named files are, one line each: mode and owner, the SHA-256 sum of the content or of where a symbolic link
# leads, and the path; "absent" stands for the mode of what does not exist.
# Arguments: how many paths, then the paths, relative to /. Changes nothing.
set -eu
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  what=$(stat -c %f:%u:%g "/$path" 2>/dev/null) || what=absent
  if [ -L "/$path" ]; then
    sum=$(readlink -n "/$path" | sha256sum)
  elif [ -f "/$path" ]; then
    sum=$(sha256sum <"/$path")
  else
    sum=-
  fi
  printf '%s %s %s\n' "$what" "${sum%% *}" "$path"
done
