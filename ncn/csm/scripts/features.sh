# Prints the optional parts of CSM that this node has, one per line. Changes nothing.
set -eu
report() { # feature, files of which one must exist
  feature=$1
  shift
  for file in "$@"; do
    if [ -e "$file" ]; then
      printf '%s\n' "$feature"
      return
    fi
  done
}
report dvs /sys/module/dvs
report prechecks /opt/cray/shasta/uss/bin/prechecks_for_worker_reboots \
  /opt/cray/shasta/cne/bin/prechecks_for_worker_reboots /opt/cray/shasta/cos/bin/prechecks_for_worker_reboots
report image-cleanup /srv/cray/scripts/metal/cleanup-live-images.sh
report spire-script /opt/cray/platform-utils/spire/fix-spire-on-storage.sh
report docs /usr/share/doc/csm/upgrade/scripts/k8s/promote-initial-master.sh \
  /usr/share/doc/csm/upgrade/*/scripts/k8s/promote-initial-master.sh
report docs-rpm /root/docs-csm-latest.noarch.rpm

# targetcli shows these directories of the kernel's iSCSI target.
for group in /sys/kernel/config/target/iscsi/iqn.*/tpgt_*; do
  [ -d "$group" ] || continue
  # Since 1.0.1, sbps-marshal disables the target of an unlabeled worker, but keeps its LUNs.
  if systemctl is-active --quiet sbps-marshal.service && [ "$(cat "$group/enable")" = 1 ]; then
    report iscsi-target "$group"/lun/lun_*
  fi
done

# CSM's upgrade scripts record their progress by release (docs-csm, upgrade-state.sh).
for dir in /etc/cray/upgrade/csm/csm-*; do
  release=${dir##*/csm-}
  report "prepared-$release" "$dir/prereqs.done"
  for state in "$dir"/*/state*; do
    if [ -f "$state" ] && grep -q CSM_SERVICE_UPGRADE "$state"; then
      printf 'services-%s\n' "$release"
    fi
  done
done
