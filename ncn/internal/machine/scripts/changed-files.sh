# Prints the files and links that were created or changed after the first boot of this installation.
# Arguments: the identity file or an empty line, how many paths, then the paths, relative to /. Changes nothing.
set -eu
IFS= read -r identity
since=/etc/cloud/cloud-init.disabled # CSM writes this file at the end of the first boot
[ -e "$since" ] || since=$identity
if [ -z "$identity" ]; then
  since=/var/lib/lifecycle/installed
  [ -e "$since" ] || since=/etc/machine-id
fi
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "/$path" ] || [ -L "/$path" ]; then
    find "/$path" '(' -type f -o -type l ')' -cnewer "$since"
  fi
done
