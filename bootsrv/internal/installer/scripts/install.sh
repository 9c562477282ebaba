# Downloads the client packages, and installs them on the running system, or in the system image at INSTALL_ROOT if
# that is set.

check_machine() {
	if [ -n "$root" ]; then
		[ -d "$root" ] || fail "INSTALL_ROOT $root is no directory"
		return
	fi
	[ "$(id -u)" = 0 ] || fail 'run this as root, or set INSTALL_ROOT to the root of an image'
	machine=$(uname -m)
	case $machine in
	amd64) machine=x86_64 ;;
	arm64) machine=aarch64 ;;
	esac
	[ "$machine" = "$cpu" ] || fail "this installer is for $cpu, and this machine is a $machine"
}

install_rpm() {
	if [ -n "$root" ]; then
		rpm --root "$root" -U --replacepkgs "$@"
	elif command -v dnf >/dev/null 2>&1; then
		dnf -y install "$@"
	elif command -v yum >/dev/null 2>&1; then
		yum -y install "$@"
	else
		rpm -U --replacepkgs "$@"
	fi
}

install_deb() {
	if [ -n "$root" ]; then
		dpkg --root="$root" -i "$@"
	elif command -v apt-get >/dev/null 2>&1; then
		DEBIAN_FRONTEND=noninteractive apt-get -y install "$@"
	else
		dpkg -i "$@"
	fi
}

# install_tar unpacks archives. It keeps symbolic links to directories, because replacing /lib would break the system.
install_tar() {
	keep=
	if tar --help 2>/dev/null | grep -q keep-directory-symlink; then
		keep=--keep-directory-symlink
	fi
	for file in "$@"; do
		if gzip -t "$file" 2>/dev/null; then
			gzip -dc "$file" >"$file.plain" || return 1
		else
			mv "$file" "$file.plain" || return 1
		fi
		tar -tf "$file.plain" >/dev/null || return 1
		tar -xpf "$file.plain" -C "${root:-/}" ${keep:+"$keep"} || return 1
	done
}

main() {
	root=${INSTALL_ROOT:-}
	check_machine
	workdir
	names=$packages
	set --
	for name in $names; do
		get "$base/install/client/download/$pkg/$cpu/$name" "$dir/$name.$pkg"
		set -- "$@" "$dir/$name.$pkg"
	done
	case $pkg in
	rpm) install_rpm "$@" ;;
	deb) install_deb "$@" ;;
	tar) install_tar "$@" ;;
	esac || fail "the $pkg packages could not be installed: see above"
	printf 'installer: %s installed from %s packages\n' "$names" "$pkg"
}

# main is called on the last line, so that a truncated download does nothing.
main
