has_disks() {
  for block in "$1"/device/target*/*/block; do
    [ ! -d "$block" ] || return 0
  done
  return 1
}

# Succeeds if a logout takes no disk away, or if the client continues reading from another worker.
may_log_out() {
  own=no other=no
  for dir in /sys/class/iscsi_session/session*; do
    has_disks "$dir" || continue
    case $(cat "$dir/targetname") in
    "$target") own=yes ;;
    iqn.2023-06.csm.iscsi:*) [ "$(cat "$dir/state")" != LOGGED_IN ] || other=yes ;;
    esac
  done
  [ "$own" = yes ] || return 0
  if [ "$other" = no ]; then
    echo "has no path to another worker"
    return 1
  fi
  for unit in iscsid.service multipathd.service; do
    if ! systemctl is-active --quiet "$unit"; then
      echo "$unit is not active"
      return 1
    fi
  done
}
