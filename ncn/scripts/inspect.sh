# Tells who this machine is, what it booted, and what is on its disks. Changes nothing.
set -eu
printf 'xname %s\n' "$(cat /etc/cray/xname)"
printf 'uuid %s\n' "$(cat /sys/class/dmi/id/product_uuid)"
printf 'boot %s\n' "$(cat /proc/sys/kernel/random/boot_id)"
printf 'cmdline %s\n' "$(cat /proc/cmdline)"
# The first boot of each installation writes this file.
printf 'installed %s\n' "$(stat -c %.9Y /etc/cray/xname)"
# The log keeps what earlier boots wrote. /run tells whether cloud-init runs on this boot, and has ended.
if grep -q 'The system is finally up' /var/log/cloud-init-output.log 2>/dev/null &&
  { [ ! -e /run/cloud-init/enabled ] || [ -e /run/cloud-init/result.json ]; }; then
  printf 'cloud-init finished\n'
else
  printf 'cloud-init running\n'
fi
if [ -e /var/lib/lifecycle/wiped ]; then
  printf 'wiped %s\n' "$(cat /var/lib/lifecycle/wiped)"
fi
if systemctl is-active --quiet 'ceph-*@*.service' 2>/dev/null; then # a pattern means the units that run
  printf 'ceph running\n'
fi
