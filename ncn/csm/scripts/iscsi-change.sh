# Logs iSCSI clients out of a worker's target, or back in. Runs on a master.
# Arguments: the worker; the comma-separated clients; "logout" or "login".
# Each client prints state=pending before a change, and state=done once it has verified the result. Host keys are not
# checked, because diskless clients have no persistent keys and receive no secrets.
set -eu
IFS= read -r worker
IFS= read -r clients
IFS= read -r action

# The program that runs on each client. It must not contain a percent sign, which pdsh would expand.
program='
set -eu
target=iqn.2023-06.csm.iscsi:$worker
record=/run/ncn-iscsi-$worker # the portals to log in to; a boot makes new sessions, and removes the file

list_sessions() {
  for dir in /sys/class/iscsi_session/session*; do
    if [ "$(cat "$dir/targetname" 2>/dev/null)" = "$target" ]; then
      echo "${dir##*/session}"
    fi
  done
}

. iscsi-paths.sh

log_out() {
  for id in $(list_sessions); do
    echo state=pending
    may_log_out || exit 1
    address=$(cat "/sys/class/iscsi_connection/connection$id:0/persistent_address")
    port=$(cat "/sys/class/iscsi_connection/connection$id:0/persistent_port")
    echo "$address:$port" >>"$record"
    # With iscsid.safe_logout, iscsid keeps a session whose disks are paths of multipath. Only a restart changes that
    # setting, and a restarted iscsid cannot end a session whose target is off (open-iscsi, session_logout_task).
    for disk in "/sys/class/iscsi_session/session$id"/device/target*/*/delete; do
      [ ! -e "$disk" ] || echo 1 >"$disk"
    done
    iscsiadm -m session -r "$id" -u
  done
  [ -z "$(list_sessions)" ]
}

wait_for_disks() { # the kernel may still scan the LUNs
  for pause in 0 1 2 4; do
    sleep "$pause"
    for id in $(list_sessions); do
      if has_disks "/sys/class/iscsi_session/session$id"; then
        return 0
      fi
    done
  done
  echo "has no disks after the login"
  return 1
}

log_in() {
  echo state=pending
  log_out # an existing session may predate the recorded logout
  for portal in $(sort -u <"$record"); do
    iscsiadm -m discovery -t sendtargets -p "$portal"
    iscsiadm -m node -T "$target" -p "$portal" -l
  done
  wait_for_disks || exit 1
  rm -f "$record"
}

if [ "$action" = logout ]; then
  log_out
elif [ -f "$record" ]; then
  log_in
fi
echo state=done
'
PDSH_SSH_ARGS_APPEND='-o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR' \
  pdsh -R ssh -f 256 -t 10 -u 180 -w "$clients" "exec 2>&1; worker=$worker; action=$action; $program" 2>&1 </dev/null
