# Runs a CSM script from the first candidate path that exists. Arguments: the number of paths, then the paths.
set -eu
IFS= read -r count
first=
while [ "$count" -gt 0 ]; do
  IFS= read -r script
  count=$((count - 1))
  first=${first:-$script}
  if [ -f "$script" ]; then
    bash "$script" >&2 </dev/null
    exit 0
  fi
done
printf '%s is not installed: install the package that has it\n' "$first" >&2
exit 66
