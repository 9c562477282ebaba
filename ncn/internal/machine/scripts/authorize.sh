# Authorizes a public key to log in as root over SSH. Argument: the key.
set -eu
umask 077
IFS= read -r key
file=/root/.ssh/authorized_keys
mkdir -p /root/.ssh
: >>"$file"
if command -v restorecon >/dev/null; then # with SELinux, sshd cannot read a mislabeled file
  restorecon /root/.ssh "$file"
fi
end=
while IFS= read -r line || { [ -n "$line" ] && end='
'; }; do # the last line has no newline
  [ "$line" != "$key" ] || exit 0
done <"$file"
printf '%s%s\n' "$end" "$key" >>"$file"
