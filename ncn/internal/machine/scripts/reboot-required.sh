# Exits with 0 if an update needs a reboot, with 1 if none does, and with 69 if the node cannot tell.
set -eu
has() { command -v "$1" >/dev/null; }
fail() {
  printf '%s; or define the condition reboot-required yourself\n' "$1" >&2
  exit 69
}
ask() { status=0; out=$(LC_ALL=C "$@" 2>&1 </dev/null) || status=$?; }

[ ! -e /run/reboot-required ] || exit 0 # Debian Policy, 9.12

# zypper comes first, because its own needs-restarting turns every error into 1. See its src/commands/needs-rebooting.cc.
if has zypper && [ ! -e /etc/redhat-release ]; then
  ask zypper --non-interactive needs-rebooting
  case $status in 0) exit 1 ;; 102) exit 0 ;; esac
  fail "zypper needs-rebooting exited with $status: $out; repair or update zypper"
fi

if has needs-restarting; then
  ask needs-restarting -r
elif [ -e /etc/debian_version ] && has dpkg; then
  exit 1 # dnf and rpm only build packages and images here
elif has dnf; then
  ask dnf needs-restarting -r
elif has rpm; then
  fail 'the node has neither needs-restarting nor zypper; install yum-utils'
else
  exit 1
fi

# dnf 4 and 5 exit with 1 for a reboot, but also for an error, which they always explain (dnf-plugins-core,
# plugins/needs_restarting.py; dnf, dnf/cli/main.py; dnf5, needs_restarting.cpp).
case $status:$out in
  0:*) exit 1 ;;
  1: | 1:*'Reboot is required'*) exit 0 ;;
esac
fail "needs-restarting exited with $status: $out; repair dnf, or install dnf-plugins-core (dnf5-plugins for dnf 5)"
