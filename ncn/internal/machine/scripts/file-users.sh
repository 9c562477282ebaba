# Lists the host services whose working directory is under one of the paths, or that have a file there open for
# writing. Changes nothing.
# Arguments: the number of paths, then the absolute paths.
# Prints "PID UNIT PATH" once for each unit and path. UNIT is "-" for a process outside any service, and a working
# directory ends in a slash.
set -eu
export LC_ALL=C

# The kernel shows paths without symbolic links, so list each path a second time in that form.
paths=
IFS= read -r count
while [ "$count" -gt 0 ]; do
  IFS= read -r path
  count=$((count - 1))
  if [ -e "$path" ]; then
    parent=$(readlink -f "${path%/*}/")
    paths="$paths$path
${parent%/}/${path##*/}
"
  fi
done
[ -n "$paths" ] || exit 0

# Skip pods and login sessions, and the services that run commands in the home directories of users.
skipped='kubepods|/user\.slice|/init\.scope|/(sshd?|getty|serial-getty|crond?|anacron|atd)(@[^/]*)?\.service'
cd /proc
grep -sLE "$skipped" [0-9]*/cgroup | while IFS=/ read -r pid _; do
  if [ "$pid/root" -ef / ]; then # a container has its own root file system
    printf '%s\n' "$pid/cwd" "$pid"/fd/*
  fi
done | xargs -r ls -lnd 2>/dev/null | PATHS=$paths awk '
  function unit_of(pid,  file, line, unit) {
    if (pid in units) return units[pid]
    unit = "-"
    file = pid "/cgroup"
    while ((getline line < file) > 0) {
      if (line !~ /^[0-9]+:(name=systemd)?:/) continue
      while (match(line, /[^\/]+\.service(\/|$)/)) {
        unit = substr(line, RSTART, RLENGTH)
        line = substr(line, RSTART + RLENGTH)
        sub(/\/$/, "", unit)
      }
    }
    close(file)
    return units[pid] = unit
  }
  BEGIN { count = split(ENVIRON["PATHS"], paths, "\n") }
  # The mode of a link in fd shows how its file was opened: proc(5).
  /^l.w/ && !/ \(deleted\)$/ && match($0, / [0-9]+\/(cwd|fd\/[0-9]+) -> \//) {
    split(substr($0, RSTART + 1), link, "[/ ]")
    used = substr($0, RSTART + RLENGTH - 1) (link[2] == "cwd" ? "/" : "")
    for (i = 1; i < count; i += 2) {
      if (index(used "/", paths[i + 1] "/") != 1) continue
      found = unit_of(link[1]) " " paths[i] substr(used, length(paths[i + 1]) + 1)
      if (!seen[found]++) print link[1], found
    }
  }'
