# Describes the given files and directories, and prints the kubelet flags that locate its static pods. The output
# includes the content of small files, so treat it as secret. Changes nothing.
# Arguments: the identity file or an empty line, the number of paths, then the absolute paths.
set -eu
IFS= read -r since
IFS= read -r count
if [ -e /var/lib/lifecycle/installed ]; then
  since=/var/lib/lifecycle/installed
  echo stamped
fi
[ -e "$since" ] || since=/etc/machine-id
newline='
'

# Succeeds if the file belongs to a package and is unmodified.
is_packaged() {
  if [ -e /var/lib/dpkg/status ]; then
    sum=$(md5sum <"$1") || return
    grep -qsxF -e " $1 ${sum%% *}" -e "${sum%% *}  ${1#/}" /var/lib/dpkg/status /var/lib/dpkg/info/*.md5sums
  else
    sum=$(sha256sum <"$1") || return
    rpm -qf --dump "$1" 2>/dev/null | cut -d ' ' -f 1,4 | grep -qxF "$1 ${sum%% *}"
  fi
}

for pid in $(pidof kubelet 2>/dev/null || true); do
  # A pod may run a kubelet of its own, as kind does.
  [ "$(readlink "/proc/$pid/ns/pid")" = "$(readlink /proc/self/ns/pid)" ] || continue
  tr '\0' '\n' <"/proc/$pid/cmdline" | sed -nE -e '/^--(config|config-dir|pod-manifest-path)$/{N;s/\n/=/;}' \
    -e 's/^--(config|config-dir|pod-manifest-path)=/flag \1=/p'
done

while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -d "$path" ]; then
    printf 'dir %s\nreal %s\n' "$path" "$(readlink -f "$path")"
    for child in "$path"/* "$path"/.[!.]*; do
      case $child in *"$newline"*) continue ;; esac
      if [ -e "$child" ]; then printf 'child %s\n' "${child##*/}"; fi
    done
  elif [ -f "$path" ]; then
    printf 'file %s\nreal %s\n' "$path" "$(readlink -f "$path")"
    if [ -L "$path" ]; then printf 'link %s\n' "$(readlink "$path")"; fi
    if newer=$(find "$path" -cnewer "$since" 2>/dev/null) && [ -z "$newer" ]; then
      echo installed
    elif is_packaged "$path"; then
      echo packaged
    fi
    size=$(stat -L -c %s "$path")
    if [ "$size" -le 1048576 ]; then
      data=$(base64 -w 0 <"$path")
      printf 'data %s\n' "$data"
    fi
  fi
done
echo end
