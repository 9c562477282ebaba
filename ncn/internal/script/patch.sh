# Lists, downloads or installs a node's updates, always from package lists that it has just refreshed.
# Input: mode=list, download or install; and guard=true to refuse another minor version of Kubernetes' packages.
# With listed=true, a download uses the lists that the mode list has just refreshed and passed through the guard.
# The last line of output is "packages: N pending|changed (...); N held back (...)".
set -eu
export LC_ALL=C DEBIAN_FRONTEND=noninteractive ZYPP_LOCK_TIMEOUT=600
unset LANGUAGE # sudo keeps it, and Python, and so dnf 4, prefers it to LC_ALL
while IFS='=' read -r key value; do
  case $key in mode) mode=$value ;; guard) guard=$value ;; listed) listed=$value ;; esac
done
exec </dev/null

has() { command -v "$1" >/dev/null; }
fail() { lines "$@" >&2; exit 1; }
ask() { status=0; out=$("$@" 2>&1) || status=$?; }
must() { ask "$@"; [ "$status" = 0 ] || fail "$out" "$1 exited with $status"; }
lines() { printf '%s\n' "$@"; }
filter() { lines "$out" | awk "$@"; }
names() { lines "$1" | awk 'NF { print $1 }' | sort -u; }
without() { # all packages can be too many for one argument of a program
  lines "$2" -- "$1" | awk '$0 == "--" { on = 1; next } !on { drop[$0] } on && !($0 in drop)'
}

# Each tool has the same functions. pending sets that variable to lines of "NAME VERSION", and installed prints such
# lines. newer follows pending, and names at least the packages that a hold or a dependency keeps back.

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
  must apt-get --simulate -o quiet=1 --with-new-pkgs upgrade
  pending=$(
    filter '$1 == "Conf" { print $2, substr($3, 2) }' # also what an earlier run has failed to configure
    [ -z "$(ls /var/lib/dpkg/updates)" ] || echo 'dpkg interrupted'
  )
}
apt_newer() { filter '/^[^ ]/ { on = /kept back|due to phasing/; next } on { for (i = 1; i <= NF; i++) print $i }'; }
apt_installed() { dpkg-query --show -f '${Package} ${Version} ${db:Status-Status}\n' | sed -n 's/ installed$//p'; }
apt_download() { apt_get --with-new-pkgs --download-only upgrade; }
apt_install() {
  apt-get -y --with-new-pkgs -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confold upgrade
}

dnf() { # many repositories ignore a dead mirror
  command dnf --setopt='*.skip_if_unavailable=False' --setopt=color=never "$@"
}
dnf_refresh() {
  must dnf -y --refresh makecache
  must dnf -q repolist
  [ -n "$(filter 'on; /^repo id/ { on = 1 }')" ] || fail 'dnf has no repositories'
}
dnf_pending() { # check-update would also list what cannot be installed
  pending=
  ask dnf --assumeno upgrade
  case $status:$out in 0:*) return 0 ;; 1:*'Operation aborted'*) ;; *) fail "$out" "dnf exited with $status" ;; esac
  pending=$(filter '/^[^ ]/ { on = /^(Installing|Upgrading|Downgrading).*:$/ } on && /^ [^ ]/ { print $1, $3 }')
  [ -n "$pending" ] || fail "$out" 'the table of dnf cannot be read'
}
dnf_query() { dnf -q --setopt=disable_excludes='all,*' repoquery --qf '%{name} %{version}-%{release}\n' "$@"; }
dnf_newer() {
  dnf_query --upgrades
  has dnf5 || return 0 # only dnf 5 hides locked packages from --upgrades
  locked=$(dnf -q versionlock list | sed -n 's/^Package name: //p')
  [ -z "$locked" ] || without "$(set -f; dnf_query --latest-limit=1 $locked)" "$(dnf_installed)"
}
dnf_installed() { rpm -qa --qf '%{NAME} %{VERSION}-%{RELEASE}\n' | sed '/^gpg-pubkey /d'; }
dnf_download() { must dnf -y upgrade --downloadonly; }
dnf_install() { # only the output tells of a failed %post or %posttrans, such as a kernel's
  must dnf -y upgrade
  case $out in *'scriptlet failed, '* | *'Non-critical error in '*) fail "$out" "a script has failed" ;; esac
  lines "$out"
}

zypper() { # 102 and 103 are successes that ask for a reboot, or for another run (src/main.h)
  command zypper --non-interactive --no-color "$@" || { set -- $?; [ "$1" = 102 ] || [ "$1" = 103 ] || return "$1"; }
}
zypper_refresh() { must zypper refresh; }
zypper_pending() { # list-updates would miss new dependencies, and packages that replace others
  must zypper --no-refresh --xmlout update --dry-run
  pending=$(filter -F '"' '/^<\/?to-/ { on = /^<to-(upgrade|downgrade|install)>/ }
    on && /^<solvable type="package" name=/ { print $4, $6 }')
  case $pending:$out in :*'packages-to-change="'[1-9]*) fail "$out" 'the summary of zypper cannot be read' ;; esac
}
zypper_newer() {
  must zypper --no-refresh list-updates --all
  filter -F ' *[|] *' '/^v/ && NF > 5 { print $(NF - 3) }' # a repository's name may have a bar
}
zypper_installed() { dnf_installed; }
zypper_download() { must zypper --no-refresh update --download-only; }
zypper_install() { zypper --no-refresh update; }

own='define the action patch yourself'
if [ -e /run/ostree-booted ] || has transactional-update ||
  grep -Eqs '^ID=.*(tumbleweed|slowroll)' /etc/os-release; then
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

count() {
  lines "$2" | awk -v what="$1" 'NF { list = list (n++ ? ", " : "") $1 }
    END { printf "%d %s%s", n, what, n ? " (" list ")" : "" }'
}

# Fedora and SUSE put the minor version into the name, as in kubernetes1.34-kubeadm. A package with a new name is
# therefore compared with the installed package of the same program.
minor_upgrades() {
  lines "$before" -- "$pending" | awk '
    function program(name) {
      gsub(/[0-9]+(\.[0-9]+)?/, "", name)
      if (name ~ /^(kubelet|kubernetes(-kubelet|-node)?|rke-(agent|server))$/) return "kubelet"
      if (name ~ /^(kubernetes-)?kubeadm$/) return "kubeadm"
      if (name ~ /^(moby-)?containerd(\.io)?$/) return "containerd"
      return name == "cri-o" ? name : ""
    }
    function minor(version) {
      sub(/^[0-9]+:/, "", version)
      return match(version, /^[0-9]+\.[0-9]+/) ? substr(version, 1, RLENGTH) : version
    }
    $0 == "--" { on = 1 }
    (p = program($1)) == "" { next }
    !on { by_name[$1] = by_program[p] = $2 }
    on && p in by_program {
      old = $1 in by_name ? by_name[$1] : by_program[p]
      if (minor(old) != minor($2)) printf "%s%s would move from %s to %s", n++ ? ", " : "", $1, old, $2
    }'
}

if [ "$mode:${listed-}" = download:true ]; then
  ${tool}_download
  exit 0
fi

${tool}_refresh
before=$(${tool}_installed)
${tool}_pending

if [ "$guard" = true ]; then
  moves=$(minor_upgrades)
  [ -z "$moves" ] || fail "$moves; hold the package, or set the parameter minor-upgrades=true"
fi

case $mode:$pending in
  download:?*) ${tool}_download ;;
  install:?*)
    for _ in 1 2; do # zypper may stop after it has updated itself
      [ -n "$pending" ] || break
      ${tool}_install
      ${tool}_pending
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
  lines "$changed" | sed -n 's/^./now installed: &/p'
  result=$(count changed "$(names "$changed")")
fi
echo "packages: $result; $(count 'held back' "$held")"
