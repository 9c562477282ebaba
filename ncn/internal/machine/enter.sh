# A user who can write to a directory can replace a subdirectory with a symbolic link at any time. So a script that
# changes files changes to their directory first, and then uses only relative names.
refuse_link() {
  printf '%s is a symbolic link that a restore does not follow; %s, and try again\n' "$1" "$2" >&2
  exit 65
}
is_root_only() { # only root can write to the current directory
  case $(stat -c %f:%u:%g .) in *[02468ace][014589cd]:0:*) ;; *) return 1 ;; esac # the mode is hexadecimal
}
read_trusted_link() { # prints the target, and fails if a user may have chosen it
  if is_root_only; then
    readlink -n "./$1"
    return
  fi
  # A user can swap root's link for a moment. Putting it back changes its ctime, once the kernel's clock has ticked.
  stamp=$(stat -c %u:%i:%z "./$1")
  case $stamp in
  0:*.000000000*) sleep 2 ;; # whole seconds
  0:*) sleep 0.02 ;;
  *) return 1 ;;
  esac && readlink -n "./$1" && [ "$(stat -c %u:%i:%z "./$1")" = "$stamp" ]
}
descend() { # changes to a subdirectory that is not a link
  expected=${PWD%/}/$1
  [ -L "$1" ] || cd -P "./$1"
  [ "$PWD" = "$expected" ] || [ "$1" = . ] || refuse_link "$expected" 'check who has created it'
}
enter() { # changes to an absolute path, and follows only trusted links, one component at a time
  cd /
  rest=$1/
  while [ -n "$rest" ]; do
    part=${rest%%/*} rest=${rest#*/}
    if [ -z "$part" ]; then
      continue
    elif [ "$part" = .. ]; then
      cd -P ..
    elif [ ! -L "$part" ]; then
      descend "$part"
    elif link_target=$(read_trusted_link "$part"); then
      [ -d "./$part" ] || refuse_link "${PWD%/}/$part" 'make it lead to a directory' # also ends a loop of links
      rest=$link_target/$rest
      case $rest in /*) cd / ;; esac
    else
      refuse_link "${PWD%/}/$part" 'remove it or give it to root with chown -h'
    fi
  done
}
print_mount_id() { # of a directory; see proc_pid_fdinfo(5). A file cannot be renamed from one mount to another.
  [ -d /proc/self/fdinfo ] || return 0
  while read -r field; do # the caller's IFS may not split at a tab
    case $field in mnt_id:*) printf %s "${field##*[!0-9]}" ;; esac
  done 3<"$1/." </proc/self/fdinfo/3
}
