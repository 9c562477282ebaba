# Reports whether each iSCSI client still has to log back in to a worker, and whether it would refuse a logout; see
# iscsi-change.sh. Runs on a master. Changes nothing.
# Arguments: the worker; the comma-separated clients.
set -eu
IFS= read -r worker
IFS= read -r clients

# The program that runs on each client. It must not contain a percent sign, which pdsh would expand.
program='
set -eu
target=iqn.2023-06.csm.iscsi:$worker

. iscsi-paths.sh

may_log_out || echo logout=refused
if [ -f "/run/ncn-iscsi-$worker" ]; then echo state=pending; else echo state=done; fi
'
PDSH_SSH_ARGS_APPEND='-o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR' \
  pdsh -R ssh -f 256 -t 10 -u 30 -w "$clients" "exec 2>&1; worker=$worker; $program" 2>&1 </dev/null
