# Lets somebody in as root over SSH. Argument: the public key.
set -eu
umask 077
IFS= read -r key
file=/root/.ssh/authorized_keys
mkdir -p /root/.ssh
end=
if [ -f "$file" ]; then
  while IFS= read -r line || { [ -n "$line" ] && end='
'; }; do # no newline ends the last line
    [ "$line" != "$key" ] || exit 0
  done <"$file"
fi
printf '%s%s\n' "$end" "$key" >>"$file"
