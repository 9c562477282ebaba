# Lists the host services and containers whose working directory is under one of the paths, or that have a file there
# open for writing. A directory that a container mounts for writing counts as a working directory. Changes nothing.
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
sessions='/user\.slice|/init\.scope|/(sshd?|getty|serial-getty|crond?|anacron|atd)(@[^/]*)?\.service'
cd /proc
containers= services=
is_container() { [ ! "$1/root" -ef / ] && [ ! "$1/ns/mnt" -ef self/ns/mnt ]; }
# Without cgroupsPerQOS, only the hosts file and the termination log that the kubelet mounts reveal a pod.
is_pod() { grep -sqE '/[0-9a-f-]{32,36}/(etc-hosts /etc/hosts|containers/[^/ ]+/[0-9a-f]{8}) ' "$1/mountinfo"; }
for pid in $(grep -sL kubepods [0-9]*/cgroup | cut -d/ -f1); do
  if is_container "$pid" && ! is_pod "$pid"; then containers="$containers $pid"; fi
done
for pid in $(grep -sLE "kubepods|$sessions" [0-9]*/cgroup | cut -d/ -f1); do
  is_container "$pid" || services="$services $pid"
done

list_links() {
  for pid; do echo "$pid/root"; done | xargs -r ls -lnd || true
  for pid; do printf '%s\n' "$pid/cwd" "$pid"/fd/*; done | xargs -r ls -lnd
}

# A file can have a different path in each mount namespace, so compare locations: a device followed by the path within
# its file system. For example, if the host mounts device 8:17 at /srv, and a container mounts /srv/db at /data, then
# both /srv/db/wal on the host and /data/wal in the container are at "8:17/db/wal". proc(5) describes mountinfo.
uses=$(list_links $containers $services 2>/dev/null | PATHS=$paths CONTAINERS="$containers " awk '
  function is_container(pid) { return index(ENVIRON["CONTAINERS"], " " pid " ") }
  function is_under(path, dir) { return index(path "/", dir "/") == 1 }
  function parent_of(path) { sub(/\/[^\/]*$/, "", path); return path }
  function decode(path) { gsub(/\\040/, " ", path); return path == "/" ? "" : path }

  # Uses cat, because mawk aborts on the read error that it gets if the process has just exited.
  function unit_of(pid,  reader, line, unit, is_podman) {
    if (pid in units) return units[pid]
    unit = "-"
    reader = "cat 2>/dev/null " pid "/cgroup"
    while (unit != "docker.service" && (reader | getline line) > 0) {
      is_alive[pid] = 1
      if (line !~ /^[0-9]+:(name=systemd)?:/) continue
      if (is_container(pid)) { # It may have units of its own, which the host cannot stop.
        if (line ~ /\/libpod-/) is_podman = 1
        sub(/\/docker(\/[0-9a-f]+|-[0-9a-f]+\.scope)(\/.*)?$/, "/docker.service", line)
        sub(/\.service\/.*/, ".service", line)
        sub(/(\.scope|\/lxc|\/lxc\.payload[^\/]*|\/libpod_parent)\/.*/, "", line)
      }
      while (match(line, /[^\/]+\.service(\/|$)/)) {
        unit = substr(line, RSTART, RLENGTH)
        line = substr(line, RSTART + RLENGTH)
        sub(/\/$/, "", unit)
      }
    }
    close(reader)
    if (unit == "-" && is_podman) { # Its ancestor conmon stays in the unit that has started it.
      reader = "cat 2>/dev/null " pid "/status"
      while ((reader | getline line) > 0) if (sub(/^PPid:\t/, "", line)) unit = unit_of(line)
      close(reader)
    }
    return units[pid] = unit
  }

  function read_mounts(pid, mounts,  file, line, field) {
    split("", mounts)
    file = pid "/mountinfo"
    while ((getline line < file) > 0) {
      split(line, field, " ")
      mounts[decode(field[5])] = field[3] decode(field[4])
      is_writable[decode(field[5])] = field[6] ~ /^rw/
    }
    close(file)
  }
  function mount_of(path, mounts) {
    while (path ~ /\// && !(path in mounts)) path = parent_of(path)
    return path
  }
  function locate(path, mounts,  point) {
    point = mount_of(path, mounts)
    return (point in mounts) ? mounts[point] substr(path, length(point) + 1) : ""
  }

  function report(pid, used,  i, found) {
    for (i = 1; i < count; i += 2) {
      if (!is_under(used, paths[i + 1])) continue
      found = unit_of(pid) " " paths[i] substr(used, length(paths[i + 1]) + 1)
      if (is_alive[pid] && !seen[found]++) print pid, found # An exited process would seem to have no unit.
    }
  }
  # Reports a location under each path that it has on the host.
  function report_location(pid, location,  point, used) {
    for (point in relevant) {
      used = point substr(location, length(host[point]) + 1)
      if (is_under(location, host[point]) && mount_of(used, host) == point) report(pid, used)
    }
  }
  # Reports the writable mounts of a container, except those that merely came with their parent, as in a monitoring
  # container that mounts /.
  function report_volumes(pid,  point) {
    if (unit_of(pid) ~ /^snap\./) return # Every snap mounts /etc and /home.
    for (point in own) {
      if (!is_writable[point] || (locate(parent_of(point), own), own[point]) in submounts) continue
      report_location(pid, own[point] "/")
    }
  }

  BEGIN {
    count = split(ENVIRON["PATHS"], paths, "\n")
    read_mounts("self", host)
    for (point in host) {
      submounts[locate(parent_of(point), host), host[point]] = 1
      for (i = 2; i < count; i += 2) if (is_under(paths[i], point) || is_under(point, paths[i])) relevant[point] = 1
    }
  }
  # The mode of a link in fd shows how its file was opened: proc(5).
  /^l.w/ && !/ \(deleted\)$/ && match($0, / [0-9]+\/(root|cwd|fd\/[0-9]+) -> \//) {
    split(substr($0, RSTART + 1), link, "[/ ]")
    pid = link[1]
    used = substr($0, RSTART + RLENGTH - 1)
    if (link[2] != "fd" && used != "/") used = used "/"
    if (link[2] == "root") { root[pid] = used; next }
    if (!is_container(pid)) {
      report(pid, used)
      if (used ~ /^\/(dev\/null)?$/) next # A large node has thousands of kernel threads, and as many mounts.
    }

    if (pid != current) {
      current = pid
      read_mounts(pid, own)
      if (is_container(pid)) report_volumes(pid)
    }
    if (!(pid in root) || index(used, root[pid]) != 1) next
    used = substr(used, length(root[pid])) # After a chroot, links include the root, but mountinfo does not.
    if (is_writable[mount_of(used, own)]) report_location(pid, locate(used, own))
  }')

# A container can also mount a single file or a socket, which counts only while it is open.
printf '%s\n' "$uses" | while IFS= read -r use; do
  case $use in '') continue ;; */) [ -d "/${use#* /}" ] || continue ;; esac
  printf '%s\n' "$use"
done
