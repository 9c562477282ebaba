# Prints this machine's identity, what it booted, and the state of its installation. Changes nothing.
# Optional argument: the identity file.
set -eu
. print-line.sh
IFS= read -r identity || identity=
print_birth_time() {
  time=$(stat -c %.9W "$2")
  case $time in [1-9]*) ;; *) time=$(stat -c %.9Y "$2") ;; esac
  printf '%s %s\n' "$1" "$time"
}
stamp=/var/lib/lifecycle/installed
if [ -e "$identity" ]; then
  print_line xname "$identity"
  # The first boot of each installation creates this file, and a later boot may rewrite it in place.
  # Without a birth time, each such boot counts as a new installation.
  print_birth_time installed "$identity"
elif [ -z "$identity" ]; then
  # A live system, such as an installer, has no UUID, or that of dracut's live-rw. With ostree, / may be an overlay.
  for at in / /sysroot; do
    root=$(findmnt -no UUID,SOURCE "$at" 2>/dev/null) || continue
    case $root in
      *live-rw) ;;
      [!\ ]*\ *)
        printf 'root %s\n' "${root%% *}"
        break
        ;;
    esac
  done
  for file in "$stamp" /etc/machine-id; do
    if [ -e "$file" ]; then
      print_birth_time born "$file" || true
      break
    fi
  done
fi
if [ -e "$stamp" ]; then
  for key in order image-path image-version; do
    IFS= read -r value || true
    printf '%s %s\n' "$key" "$value"
  done <"$stamp"
fi
if [ -e /sys/class/dmi/id/product_uuid ]; then
  print_line uuid /sys/class/dmi/id/product_uuid
fi
if [ -d /etc/ ] && [ ! -w /etc/ ] && [ ! -w /run/ ]; then
  printf 'user unprivileged\n'
fi
print_line boot /proc/sys/kernel/random/boot_id
if [ -e /proc/uptime ] && read -r uptime _ </proc/uptime; then
  printf 'uptime %s\n' "${uptime%.*}"
fi
if [ -e /proc/sys/kernel/hostname ]; then
  print_line hostname /proc/sys/kernel/hostname
fi
print_line cmdline /proc/cmdline
# cloud-init's generator writes "enabled", its first stage writes status.json, and its last stage writes result.json
# (cloudinit/cmd/status.py). "cloud-init status" would report "disabled" too early, because CSM disables cloud-init
# during the last stage. On later boots, CSM runs only the first stage (cloud-init-oneshot.service), which leaves
# status.json but no result.json.
if { [ -e /run/cloud-init/enabled ] || { [ -e /run/cloud-init/status.json ] && [ ! -e /etc/cloud/cloud-init.disabled ]; }; } &&
  [ ! -e /run/cloud-init/result.json ]; then
  printf 'cloud-init running\n'
else
  printf 'cloud-init finished\n'
fi
# Each call of systemctl costs about as much as a login. This one lists only the units that are not inactive, or have a
# job, so on most machines it rules out a shutdown, Ceph and Slurm at once. Without the list, none is ruled out.
busy=$(systemctl list-units --plain --full --no-legend shutdown.target 'ceph-*@*.service' '*slurmd*' 2>/dev/null) ||
  busy='shutdown.target ceph- slurmd'
is_stopping() { # see manager_state in systemd's manager.c
  case $busy in *shutdown.target*) [ "$(systemctl is-system-running 2>/dev/null)" = stopping ] ;; *) return 1 ;; esac
}
# While a delay inhibitor, such as the kubelet's, holds up a shutdown, only logind knows of it. A logind or D-Bus that
# hangs must not make the node look unreachable.
is_shutdown_delayed() {
  [ -d /run/systemd/inhibit ] &&
    [ "$(timeout 2 busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager \
      PreparingForShutdown 2>/dev/null)" = 'b true' ]
}
if [ -e /run/systemd/shutdown/scheduled ] || is_stopping || is_shutdown_delayed; then
  printf 'system stopping\n'
fi
# Kubespray and CSM run etcd from this systemd unit, outside Kubernetes. A distribution's package installs the unit
# elsewhere, and enables it.
if [ -f /etc/systemd/system/etcd.service ] || [ -L /etc/systemd/system/multi-user.target.wants/etcd.service ]; then
  if systemctl is-active --quiet etcd.service 2>/dev/null; then
    printf 'etcd running\n'
  else
    printf 'etcd stopped\n'
  fi
fi
if [ -e /var/lib/lifecycle/wiped ]; then
  print_line wiped /var/lib/lifecycle/wiped
fi
if [ -e /var/lib/lifecycle/files ]; then
  print_line files /var/lib/lifecycle/files
fi
case $busy in
  *ceph-*) if systemctl is-active --quiet 'ceph-*@*.service' 2>/dev/null; then printf 'ceph running\n'; fi ;;
esac
case $busy in
  *slurmd*) ;;
  *) printf 'slurmd absent\n' ;;
esac
# These remain while the kubelet is stopped. The cgroups cover distributions that move its directory.
for path in /etc/kubernetes/kubelet.conf /var/lib/kubelet/pods /sys/fs/cgroup/kubepods* /sys/fs/cgroup/cpu/kubepods*; do
  if [ -e "$path" ]; then
    printf 'kubelet %s\n' "$path"
    break
  fi
done
