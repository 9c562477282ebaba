# Detects this machine's architecture, distribution and package format, and runs the matching installer.

detect_cpu() {
	cpu=$(uname -m)
	case $cpu in
	x86_64 | amd64) cpu=x86_64 ;;
	aarch64 | arm64) cpu=aarch64 ;;
	*) fail "this machine is a $cpu: there are installers for x86_64 and aarch64" ;;
	esac
}

# detect_os reads ID and ID_LIKE of os-release(5), without running the file.
detect_os() {
	release=$root/etc/os-release
	[ -r "$release" ] || release=$root/usr/lib/os-release
	[ -r "$release" ] || fail "there is no $root/etc/os-release to tell the system"
	ids=$(sed -n "s/^ID=//p; s/^ID_LIKE=//p" "$release" | tr -d "\"'" | tr '\n' ' ')
	os=
	if [ -d "$root/etc/sonic" ]; then
		os=sonic
	fi
	for id in $ids; do
		[ -z "$os" ] || break
		case $id in
		cumulus*) os=cumulus ;;
		sonic*) os=sonic ;;
		rhel | centos | rocky | almalinux | ol | fedora) os=rhel ;;
		debian | ubuntu) os=debian ;;
		esac
	done
	[ -n "$os" ] || fail "this system is not known ($ids): ask with os=rhel, debian, cumulus or sonic"
}

detect_pkg() {
	case $os in
	rhel) pkg=rpm ;;
	*) pkg=deb ;;
	esac
	case $pkg in
	rpm) command -v rpm >/dev/null 2>&1 || pkg=tar ;;
	deb) command -v dpkg >/dev/null 2>&1 || pkg=tar ;;
	esac
}

main() {
	root=${INSTALL_ROOT:-}
	detect_cpu
	detect_os
	detect_pkg
	workdir
	get "$base/install/client/installer?cpu=$cpu&os=$os&pkg=$pkg" "$dir/installer"
	case $(head -n 1 "$dir/installer") in
	'#!/bin/sh') ;;
	*) fail "$base did not send an installer" ;;
	esac
	sh "$dir/installer"
}

# main is called on the last line, so that a truncated download does nothing.
main
