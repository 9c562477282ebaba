# Prints "lun" for each LUN of this worker's enabled iSCSI target, and then the initiators that have a session.
# Changes nothing.
set -eu
for group in /sys/kernel/config/target/iscsi/iqn.*/tpgt_*; do
  [ -d "$group" ] || continue
  [ "$(cat "$group/enable")" = 1 ] || continue
  for lun in "$group"/lun/lun_*; do
    [ ! -d "$lun" ] || printf 'lun\n'
  done
  cat "$group/dynamic_sessions"
done
