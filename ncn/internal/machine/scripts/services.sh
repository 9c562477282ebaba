# Queries, stops and starts the systemd services whose data a backup holds. The record of a stop is in /run, because
# a boot starts the services anyway.
# Arguments: a subcommand, then its arguments.
#   status UNIT DIRECTORY            changes nothing; see print_status. DIRECTORY may be empty.
#   stop UNIT DIRECTORY              stops the unit, and those that belong to it, need it or would start it again;
#                                    prints "killed NAME" for each that was killed or has failed, also in an earlier
#                                    "stop", and for UNIT if that is true of a container that mounts DIRECTORY
#   chown UNIT DIRECTORY USER GROUP  gives the directory to this system's account for the service, and likewise the
#                                    paths that follow after their number
#   start UNITS                      starts the units that "stop" has stopped, and those on the line UNITS; also prints
#                                    "killed NAME", because the start resets the evidence
set -euf
export LC_ALL=C
stopped=/run/lifecycle/stopped
containers=$stopped/.containers # see record_containers
dirs=$stopped/.dirs             # the directory of each declared unit
owners=/run/lifecycle/owners
restore_mark=/var/lib/lifecycle/files # see mark-files.sh

show() { systemctl show --property="$2" --value -- "$1"; }
list() { show "$1" "$2" | sed 's/"//g; s/\\\\/\\/g'; } # systemctl quotes the names in a list that have a backslash
is_active() { systemctl is-active --quiet -- "$1"; }
is_missing() { ! command -v systemctl >/dev/null || [ "$(show "$1" LoadState)" = not-found ]; }
is_in_transition() { # during a boot, a unit can have a start job and still be inactive
  case $(show "$1" ActiveState) in *activating) return 0 ;; esac
  case $(show "$1" Job) in '' | 0) return 1 ;; esac
}

is_found() { case "$units " in *" $1 "*) ;; *) return 1 ;; esac }

# follow UNIT PROPERTY... sets $units to the unit and all units reachable through these dependencies.
follow() {
  queue=$(show "$1" Id) units=
  queue=${queue:-$1}
  shift
  while [ -n "$queue" ]; do
    current=$queue queue=
    for name in $current; do
      if is_found "$name"; then continue; fi
      units="$units $name"
      for property; do
        for other in $(list "$name" "$property"); do
          case $other in *.service | *.socket | *.timer | *.path) queue="$queue $other" ;; esac
        done
      done
    done
  done
}
# Debian's postgresql.service is only an umbrella, and systemctl does not wait for its parts unless they are named.
find_parts() {
  follow "$1" ConsistsOf
  # systemd forgets a stopped instance that is not enabled.
  for name in $(ls "$stopped" 2>/dev/null); do
    for whole in $(list "$name" PartOf); do
      if is_found "$whole" && ! is_found "$name"; then units="$units $name"; fi
    done
  done
}
find_affected() {
  follow "$1" ConsistsOf RequiredBy BoundBy TriggeredBy
  # The timer of a job that only wants the service, such as Debian's pg_dump@.service, also starts it.
  for name in $units; do
    for job in $(list "$name" WantedBy); do
      for trigger in $(list "$job" TriggeredBy); do
        case $trigger in *.timer) units="$units $trigger" ;; esac
      done
    done
  done
}

# Adds a unit to $batch. Triggers go first: they would restart a service that stops before them, and a socket refuses
# to start after its service.
add_to_batch() {
  case $1 in
  *.socket | *.timer | *.path) batch="$1 $batch" ;;
  *) batch="$batch $1" ;;
  esac
}

state_of() {
  if is_active "$1"; then
    since=$(show "$1" ActiveEnterTimestampMonotonic)
    read -r uptime _ </proc/uptime
    echo "running $((${uptime%.*} - ${since:-0} / 1000000))"
  elif is_in_transition "$1"; then
    echo changing
  elif [ -e "$stopped/$1" ]; then
    echo suspended
  else
    for trigger in $(list "$1" TriggeredBy); do
      if is_active "$trigger" && [ "$(show "$1" ActiveState)" != failed ]; then
        echo idle
        return
      fi
    done
    echo stopped
  fi
}

# Prints lines of these forms. The first two are missing if the node does not have the unit.
#   unit NAME STATE [SECONDS]  the unit, then its parts: running, changing, suspended (by "stop"), idle or stopped
#   affects NAME               a unit that "stop" stops
#   data USER GROUP            the directory is not empty, and has this owner
#   owns PATH                  a parent directory, configuration or logs with the same owner or group
#   link                       the directory is a symbolic link
#   mount PATH                 a mount point at or beneath the directory
#   replaced PATH              a directory that a restore has moved aside
print_status() {
  if ! is_missing "$unit"; then
    find_parts "$unit"
    for name in $units; do
      state=$(state_of "$name")
      printf 'unit %s %s\n' "$name" "$state"
    done
    find_affected "$unit"
    for name in $units; do printf 'affects %s\n' "$name"; done
  fi
  [ -n "$dir" ] || return 0

  if [ -e "$dir" ]; then
    [ -z "$(ls -A "$dir" | grep -vx lost+found | head -n 1)" ] || stat -L -c 'data %U %G' "$dir"
    print_owned
    [ ! -L "$dir" ] || echo link
    DIR=$dir REAL=$(readlink -f "$dir") awk '
      { gsub(/\\040/, " ", $2) }
      index($2 "/", ENVIRON["REAL"] "/") == 1 { print "mount " ENVIRON["DIR"] substr($2, length(ENVIRON["REAL"]) + 1) }
    ' /proc/self/mounts
  fi
  set +f
  for old in "$dir".replaced-*; do
    [ ! -d "$old" ] || printf 'replaced %s\n' "$old"
  done
}

print_owned() {
  uid=$(stat -L -c %u "$dir") gid=$(stat -L -c %g "$dir")
  [ "$uid" != 0 ] || return 0
  top=$dir
  while [ -n "${top%/*}" ] && [ "$(stat -L -c %u "${top%/*}")" = "$uid" ]; do top=${top%/*}; done
  [ "$top" = "$dir" ] || printf 'owns %s\n' "$top"
  set -- -user "$uid"
  [ "$gid" = 0 ] || set -- "$@" -o -group "$gid"
  find /etc /var/log -xdev '(' "$@" ')' -prune -print 2>/dev/null | head -n 100 | sed 's/^/owns /'
}

# Shells, Java and containers exit with 128 plus the number of the signal that has asked them to stop. These are the
# signals that systemd considers a clean end: systemd.service(5), SuccessExitStatus.
is_stop_signal() { case $1 in 129 | 130 | 141 | 143) ;; *) return 1 ;; esac }

# "systemctl stop" also succeeds if the service is killed or fails. Result has only the first failure, such as that of
# ExecStop, so also look at the main process, whose code is 1 if it has exited, and 2 if a signal has ended it.
was_killed() {
  result=$(show "$1" Result) main_status=$(show "$1" ExecMainStatus)
  case $result,$(show "$1" ExecMainCode) in
  ,* | success,*) return 1 ;;
  exit-code,1) ! is_stop_signal "$main_status" ;;
  timeout,* | oom-kill,* | watchdog,* | core-dump,* | exit-code,*) return 0 ;;
  *,2) ! is_stop_signal $((128 + main_status)) ;;
  *) return 1 ;; # The stop has interrupted the start.
  esac
}

# Does not start Docker through its socket, and does not make an unused Podman set up its storage.
is_engine_up() {
  command -v "$1" >/dev/null || return 1
  case $1 in
  docker) [ -d /run/docker ] && [ "$(show docker.service ActiveState)" = active ] ;;
  podman) [ -d /run/libpod ] ;;
  esac
}

# Engines kill a container after its own timeout, which no unit may notice. This writes a file for each running
# container, with a line "ENGINE TIME TIMEOUT FILE", and then the paths that it mounts for writing. FILE is where Docker
# keeps its state. All containers are recorded, because this stop may also end those of another declared unit.
record_containers() {
  format='{{json .Config}}{{range .Mounts}}{{if .RW}}{{println}}{{.Source}}{{end}}{{end}}'
  for engine in docker podman; do
    is_engine_up $engine || continue
    root=$([ $engine != docker ] || docker info --format '{{.DockerRootDir}}')
    ids=$($engine ps --quiet --no-trunc) # If this fails, so does the stop, before it has changed anything.
    for id in $ids; do
      details=$($engine container inspect --format "$format" "$id") || continue # It is gone.
      timeout=$(printf '%s\n' "$details" | sed -n '1s/.*"StopTimeout":\(-\{0,1\}[0-9]*\).*/\1/p')
      printf '%s\n' "$details" | sed 1d | {
        printf '%s\n' "$engine $(date +%s) ${timeout:-10} $root/containers/$id/config.v2.json"
        while IFS= read -r source; do readlink -f -- "$source" || true; done
      } >"$containers/$id"
    done
  done
}

# exit_status_of ID prints the status of a recorded container, or 0 if it is still running.
exit_status_of() {
  read -r engine since timeout state <"$containers/$1"
  if is_engine_up "$engine"; then
    "$engine" container inspect --format '{{.State.ExitCode}}' "$1" 2>/dev/null | grep . && return
    case $engine in # A removed container has left only its events.
    docker) docker events --since "$since" --until "$(date +%s.%N)" --filter event=die --filter "container=$1" \
      --format '{{.Actor.Attributes.exitCode}}' ;;
    podman) podman events --since "$since" --stream=false --filter event=died --filter "container=$1" \
      --format '{{.ContainerExitCode}}' ;;
    esac | tail -n 1 | grep . && return
  fi
  grep -so '"ExitCode":[0-9]*' "$state" | sed -n '1s/.*://p' | grep . && return
  # Nothing is left of it. It cannot have been killed before its timeout, but may have been after it.
  [ -e "$containers/.$1" ] || echo $((timeout >= 0 && $(date +%s) - since >= timeout ? 137 : 0)) >"$containers/.$1"
  cat "$containers/.$1"
}

# mounts_dir ID DIRECTORY tests whether a recorded container could write to the directory, or to a part of it.
mounts_dir() {
  DIR=$2 awk 'NR > 1 && (index($0 "/", ENVIRON["DIR"] "/") == 1 || index(ENVIRON["DIR"], $0 "/") == 1) { found = 1 }
    END { exit !found }' "$containers/$1"
}

print_killed_containers() {
  for name; do
    for id in $(ls "$containers"); do
      mounts_dir "$id" "$(cat "$dirs/$name")" || continue
      code=$(exit_status_of "$id")
      case " 0 $(show "$name" SuccessExitStatus) " in *" $code "*) [ "$code" = 137 ] || continue ;; esac
      is_stop_signal "$code" || printf 'killed %s\n' "$name"
    done
  done
}

print_killed() {
  for name; do
    if [ -e "$stopped/$name" ] && [ ! -s "$stopped/$name" ] && was_killed "$name"; then
      printf 'killed %s\n' "$name"
    fi
  done
}

stop_unit() {
  mkdir -p "$containers" "$dirs" "$owners"
  # Only the first stop before a "chown" sees the image's directory. The later ones may see the restored one.
  if [ ! -s "$owners/$unit" ] && grep -sqE '^(restoring|returning) ' "$restore_mark"; then
    echo 0 0 >"$owners/$unit" # The node has rebooted since the restore, so only the names are left.
  elif [ ! -s "$owners/$unit" ] || [ -e "$owners/$unit,done" ]; then
    { stat -L -c '%u %g' "$dir" 2>/dev/null || echo 0 0; } >"$owners/$unit"
    rm -f "$owners/$unit,done"
  fi
  if is_missing "$unit"; then return; fi

  find_affected "$unit"
  batch=
  for name in $units; do
    if is_active "$name" || is_in_transition "$name"; then
      : >"$stopped/$name"
      # A unit that is waiting to start again still has the result of its previous run.
      if was_killed "$name" && [ "$(show "$name" ActiveState)" != deactivating ]; then
        echo failed-earlier >"$stopped/$name"
      fi
      add_to_batch "$name"
    fi
  done
  set -- $units # The first is the declared unit under its full name.
  { readlink -f -- "$dir" || printf '%s\n' "$dir"; } >"$dirs/$1"
  if [ -n "$batch" ]; then
    record_containers
    systemctl stop -- $batch
  fi
  print_killed $units
  print_killed_containers "$1"
}

# Packages number their accounts in the order of their installation, so the IDs in a backup may be wrong here. The right
# ones are those of the directory that "stop" has found, or else those of the accounts with the old names.
change_owner() {
  [ -d "$dir" ] || return 0
  account=$(show "$unit" User 2>/dev/null) || account=
  if has_foreign_ids; then return; fi

  mkdir -p "$owners"
  uid=0 gid=0
  [ ! -s "$owners/$unit" ] || read -r uid gid <"$owners/$unit"
  [ "$uid" != 0 ] || uid=$(id -u -- "${user:-$account}" 2>/dev/null) || uid=0 # a dead node has reported no names
  [ "$gid" != 0 ] || gid=$(getent group -- "$group" 2>/dev/null | cut -d: -f3)
  old_uid=$(stat -L -c %u "$dir") old_gid=$(stat -L -c %g "$dir")
  is_restored= # as opposed to written by an action since
  [ ! -e "$restore_mark" ] || is_restored="! -cnewer $restore_mark"
  list_others chown -user "$old_uid" "$uid"
  list_others chgrp -group "$old_gid" "${gid:-0}" # before chown makes the files newer than the mark
  renumber_acls "$@"
  renumber chown -user "$old_uid" "$uid" "$@"
  renumber chgrp -group "$old_gid" "${gid:-0}" "$@"
  rm -f "$owners/$unit,acls"
  : >"$owners/$unit,done"
}

# Containers and NFS clients have their own accounts, so their IDs match a name on the node only by chance.
has_foreign_ids() {
  [ -z "$account" ] || [ "$account" != "$user" ] || return 1
  program=$(show "$unit" ExecStart 2>/dev/null | sed -n '1{s/ ;.*//; s|.*/||; p;}')
  case " $unit $program" in *' docker'* | *' podman'* | *' nfs'*) ;; *) return 1 ;; esac
}

needs_renumbering() { [ "$1" != "$2" ] && [ "$1" != 0 ] && [ "$2" != 0 ]; }

# list_others COMMAND TEST OLD NEW. Restored files in the directory that already have the new ID belong to someone else.
# They are listed only once, so that a repetition is safe.
list_others() {
  others=$owners/$unit,$1
  if [ -e "$others" ] || ! needs_renumbering "$3" "$4"; then return; fi

  find "$dir/" "$2" "$4" $is_restored ! -path '*
*' -print0 >"$others.new"
  mv "$others.new" "$others"
}

# The service's account owns the files, and may own a parent of its directory. It must not be able to lead a change to
# another user's files.
. enter.sh

# renumber_acls PATH... changes the IDs in ACLs like those of the owners. The new ACLs are listed only once, so that a
# repetition is safe.
renumber_acls() {
  users= groups= acls=$owners/$unit,acls
  if needs_renumbering "$old_uid" "$uid"; then users="$old_uid $uid"; fi
  if needs_renumbering "$old_gid" "${gid:-0}"; then groups="$old_gid $gid"; fi
  [ -n "$users$groups" ] || return 0

  if ! command -v setfacl >/dev/null; then
    sh -c "$has_attribute"'; has_attribute "system.posix_acl_*" "$@"' sh "$dir/" "$@" || return 0
    printf 'the ACLs in %s need the new IDs of %s; install the package acl, and try again\n' "$dir" "$unit" >&2
    exit 65
  fi
  if [ ! -e "$acls" ]; then
    find "$dir/" "$@" ! -type l $is_restored -exec getfacl -snpE {} + 2>/dev/null |
      dir=${dir%/}/ awk -F: -v users="$users" -v groups="$groups" '
        BEGIN {
          split(users, u, " "); new["user", u[1]] = u[2]; old["user", u[2]] = u[1]
          split(groups, g, " "); new["group", g[1]] = g[2]; old["group", g[2]] = g[1]
        }
        sub(/^# file: /, "") { file = $0; acl = ""; changed = 0; next }
        sub(/^# owner: /, "") { owner = $0; next }
        /^#/ { next }
        NF == 0 { if (changed && !seen[file]++) print owner, substr(acl, 2), file; next }
        {
          class = $(NF - 2); id = $(NF - 1); to = new[class, id]
          if (to == "" && index(file, ENVIRON["dir"]) == 1) to = old[class, id]
          if (to != "") { id = to; changed = 1 }
          acl = acl "," (NF == 4 ? "default:" : "") class ":" id ":" $NF
        }' >"$acls.new"
    mv "$acls.new" "$acls"
  fi
  while IFS= read -r line; do (set_acl "$line"); done <"$acls"
}

# set_acl 'OWNER ACL PATH'. setfacl would follow a link, so it gets a descriptor. The owners change only afterwards, so
# a file with another owner is either done, or not the one that was listed.
set_acl() {
  owner=${1%% *} acl=${1#* }
  file=$(printf %b "${acl#* }") # getfacl escapes backslashes
  [ -e "$file" ] || return 0
  enter "${file%/*}"
  file=${file##*/}
  if [ -p "./$file" ]; then exec 3<>"./$file"; else exec 3<"./$file"; fi
  [ "$(readlink /proc/self/fd/3)" = "$PWD${file:+/}$file" ] || refuse_link "$PWD/$file" 'check who has created it'
  [ "$(stat -L -c %u /proc/self/fd/3)" != "$owner" ] || setfacl -n --set "${acl%% *}" /proc/self/fd/3
}

has_attribute='has_attribute() {
  pattern=$1
  shift
  tar --create --file=/dev/null --no-unquote -vvv --xattrs "--xattrs-include=$pattern" "$@" 2>/dev/null |
    grep -q "^  x: "
}'

# A script for -execdir, with the arguments COMMAND ID ./NAME... A change of the owner or group clears a file's
# capabilities, and setcap could give them to content that a user has written meanwhile. So such a file is replaced by a
# copy, which tar makes only of a file that does not change.
give_files=$has_attribute'
  change=$1 id=$2 here=$(pwd -P)
  shift 2
  has_attribute security.capability --no-recursion "$@" || exec "$change" -h "$id" "$@"
  case $change in chown) option=--owner=$id ;; *) option=--group=$id ;; esac
  for file; do
    if [ -f "$file" ] && has_attribute security.capability "$file"; then
      private=$(mktemp -d .lifecycle-restore-XXXXXXXX)
      cd -P "$private"
      case $(pwd -P):$(stat -c %u:%a .) in "$here/$private":0:*700) ;; *) exit 65 ;; esac
      tar -C .. --create --file=- --no-unquote --numeric-owner --sparse --acls --xattrs "$option" "$file" >"$private"
      tar --extract --file="$private" --numeric-owner -p --acls --xattrs "--xattrs-include=*"
      mv -fT "$file" "../$file"
      cd -P ..
      rm -r "$private"
    else
      "$change" -h "$id" "$file"
    fi
  done'

# give COMMAND ID PATH EXPRESSION... changes the files that find selects. It does not follow the path itself.
give() (
  change=$1 id=$2 path=$3
  shift 3
  [ -e "$path" ] || [ -L "$path" ] || exit 0
  enter "${path%/*}"
  path=${path##*/}
  find "./$path" "$@" -execdir sh -ec "$give_files" sh "$change" "$id" {} +
)

# renumber COMMAND TEST OLD NEW PATH... The files from list_others get the old ID. The directory changes last, so that
# an interrupted change is repeated.
renumber() {
  change=$1 test=$2 old=$3 new=$4 others=$owners/$unit,$1
  shift 4
  if needs_renumbering "$old" "$new"; then
    for path in "$@" "$dir/"; do
      give "$change" "$new" "$path" -depth "$test" "$old" ! -samefile "$dir/"
    done
    listed=$(xargs -0 -r printf '%s\n' <"$others")
    printf '%s\n' "$listed" | while IFS= read -r path; do
      give "$change" "$old" "$path" -prune "$test" "$new"
    done
    (
      enter "$dir"
      "$change" "$new" .
    )
  fi
  rm -f "$others"
}

start_units() {
  mkdir -p "$stopped"
  batch=
  for name in $(ls "$stopped") $units; do
    is_missing "$name" || add_to_batch "$name"
  done
  for name in $(ls "$stopped"); do # An interrupted stop may still end in a kill.
    [ "$(show "$name" ActiveState)" != deactivating ] || systemctl stop -- "$name" || true
  done
  print_killed $(ls "$stopped")
  print_killed_containers $(ls "$dirs" 2>/dev/null)
  status=0
  if [ -n "$batch" ]; then
    # A unit that has failed without its data may have reached its start limit. The reset fails for unloaded units.
    systemctl reset-failed -- $batch 2>/dev/null || true
    systemctl start -- $batch || status=$?
  fi
  rm -r "$stopped"
  exit "$status"
}

IFS= read -r verb
if [ "$verb" = start ]; then
  IFS= read -r units
  start_units
fi
IFS= read -r unit
IFS= read -r dir
case $verb in
status) print_status ;;
stop) stop_unit ;;
chown)
  IFS= read -r user
  IFS= read -r group
  IFS= read -r count
  set --
  while [ $# -lt "$count" ]; do
    IFS= read -r path
    set -- "$@" "$path"
  done
  change_owner "$@"
  ;;
*) exit 64 ;;
esac
