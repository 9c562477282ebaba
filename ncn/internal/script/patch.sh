# Lists, downloads or installs a node's updates, always from package lists that it has just refreshed.
# Input: mode=list, download or install; and guard=true to refuse another minor version of Kubernetes' packages.
# The last line of output is "packages: N pending|changed (...); N held back (...)".
set -eu
export LC_ALL=C DEBIAN_FRONTEND=noninteractive ZYPP_LOCK_TIMEOUT=600
while IFS='=' read -r key value; do
  case $key in mode) mode=$value ;; guard) guard=$value ;; esac
done
exec </dev/null

has() { command -v "$1" >/dev/null; }
fail() { printf '%s\n' "$@" >&2; exit 1; }
ask() { status=0; out=$("$@" 2>&1) || status=$?; }
must() { ask "$@"; [ "$status" = 0 ] || fail "$out" "$1 exited with $status"; }
filter() { printf '%s\n' "$out" | awk "$@"; }

# Each tool has the same functions. pending and installed print lines of "NAME VERSION". newer names at least the
# packages that a hold or a dependency keeps back.

apt_get() { # update and --download-only do not wait for a lock by themselves
  for _ in $(seq 120); do
    ask apt-get -y "$@"
    case $status:$out in 100:*'Could not get lock'*) sleep 5 ;; *) break ;; esac
  done
  [ "$status" = 0 ] || fail "$out" "apt-get exited with $status"
}
apt_refresh() {
  apt_get update --error-on=any # by default, a dead mirror is only a warning
  must apt-get indextargets 'Created-By: Packages'
  [ -n "$out" ] || fail 'apt has no repositories'
}
apt_pending() {
  must apt-get --simulate --with-new-pkgs upgrade
  filter '$1 == "Conf" { print $2, substr($3, 2) }' # also what an earlier run has failed to configure
  [ -z "$(ls /var/lib/dpkg/updates)" ] || echo 'dpkg interrupted'
}
apt_newer() {
  must apt-get --simulate --with-new-pkgs upgrade
  filter '/^[^ ]/ { on = /kept back|due to phasing/; next } on { for (i = 1; i <= NF; i++) print $i }'
}
apt_installed() { dpkg-query --show -f '${Package} ${Version} ${db:Status-Status}\n' | sed -n 's/ installed$//p'; }
apt_download() { apt_get --with-new-pkgs --download-only upgrade; }
apt_install() {
  apt-get -y --with-new-pkgs -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confold upgrade
}

dnf() { command dnf --setopt='*.skip_if_unavailable=False' "$@"; } # many repositories ignore a dead mirror
dnf_refresh() {
  must dnf -y --refresh makecache
  [ -n "$(dnf -q repolist)" ] || fail 'dnf has no repositories'
}
dnf_pending() { # check-update would also list what cannot be installed
  ask dnf --assumeno upgrade
  case $status:$out in 0:*) return ;; 1:*'Operation aborted'*) ;; *) fail "$out" "dnf exited with $status" ;; esac
  filter '/^[^ ]/ { on = /^(Installing|Upgrading|Downgrading).*:$/ } on && /^ [^ ]/ { print $1, $3 }' | grep . ||
    fail "$out" 'the table of dnf cannot be read'
}
dnf_newer() { dnf -q --setopt=disable_excludes='all,*' repoquery --upgrades --qf '%{name} %{version}\n'; }
dnf_installed() { rpm -qa --qf '%{NAME} %{VERSION}-%{RELEASE}\n'; }
dnf_download() { must dnf -y upgrade --downloadonly; }
dnf_install() { dnf -y upgrade; }

zypper() { # 102 and 103 are successes that ask for a reboot, or for another run (src/main.h)
  command zypper --non-interactive "$@" || case $? in 102 | 103) ;; *) return ;; esac
}
zypper_refresh() { must zypper refresh; }
zypper_pending() {
  must zypper --no-refresh list-updates "$@"
  filter -F ' *[|] *' '/^v/ { print $3, $5 }'
}
zypper_newer() { zypper_pending --all; }
zypper_installed() { dnf_installed; }
zypper_download() { must zypper --no-refresh update --download-only; }
zypper_install() { zypper --no-refresh update; }

own='define the action patch yourself'
if [ -e /run/ostree-booted ] || has transactional-update || grep -Eqs '^ID=.*(tumbleweed|slowroll)' /etc/os-release; then
  fail "this system is not updated package by package; $own"
elif [ -e /etc/debian_version ] && has apt-get; then
  tool=apt
elif (unset -f zypper; has zypper) && [ ! -e /etc/redhat-release ]; then
  tool=zypper
elif (unset -f dnf; has dnf); then
  tool=dnf
else
  fail "the node has neither apt, dnf nor zypper; $own"
fi

names() { printf '%s\n' "$1" | awk 'NF { print $1 }' | sort -u; }
without() { printf '%s\n' "$1" | grep -Fxv -e "$2" || :; }
minor() { printf '%s\n' "${1#*:}" | cut -d. -f1,2; }
count() {
  printf '%s\n' "$2" | awk -v what="$1" 'NF && ++n <= 11 { list = list (n == 1 ? "" : ", ") (n == 11 ? "..." : $1) }
    END { printf "%d %s%s", n, what, n ? " (" list ")" : "" }'
}

${tool}_refresh
before=$(${tool}_installed)
pending=$(${tool}_pending)

for name in kubelet kubeadm containerd containerd.io cri-o; do
  old=$(printf '%s\n' "$before" | sed -n "s/^$name //p")
  new=$(printf '%s\n' "$pending" | sed -n "s/^$name //p")
  if [ "$guard" = true ] && [ -n "$old" ] && [ -n "$new" ] && [ "$(minor "$old")" != "$(minor "$new")" ]; then
    fail "$name would move from $old to $new; hold the package, or set the parameter minor-upgrades=true"
  fi
done

case $mode:$pending in
  download:?*) ${tool}_download ;;
  install:?*)
    for _ in 1 2; do # zypper may stop after it has updated itself
      [ -n "$pending" ] || break
      ${tool}_install
      pending=$(${tool}_pending)
    done
    [ -z "$pending" ] || fail "$tool has succeeded, but has left $(count pending "$pending")"
    ;;
esac
[ "$mode" != download ] || exit 0

newer=$(${tool}_newer)
held=$(without "$(names "$newer")" "$(names "$pending")")
if [ "$mode" = list ]; then
  result=$(count pending "$(names "$pending")")
else
  installed=$(${tool}_installed)
  changed=$(without "$installed" "$before")
  printf '%s\n' "$changed" | sed -n 's/^./now installed: &/p'
  result=$(count changed "$(names "$changed")")
fi
echo "packages: $result; $(count 'held back' "$held")"
