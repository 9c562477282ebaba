fail() {
	printf 'installer: %s\n' "$*" >&2
	exit 1
}

# get URL FILE downloads a file. It retries while the server is busy, and prints the reason for a refusal.
get() {
	wait=2
	while :; do
		if command -v curl >/dev/null 2>&1; then
			status=$(curl -sS -L --connect-timeout 10 --speed-limit 1 --speed-time 60 -o "$2" -w '%{http_code}' "$1") || status=000
		elif command -v wget >/dev/null 2>&1; then
			if wget -q -T 60 -t 1 -O "$2" "$1"; then status=200; else status=000; fi
		else
			fail 'neither curl nor wget is installed: install one of them'
		fi
		case $status in
		200) return 0 ;;
		000 | 5*) [ "$wait" -le 32 ] || break ;;
		*) break ;;
		esac
		sleep "$wait"
		wait=$((wait * 2))
	done
	case $status in
	000) fail "cannot fetch $1" ;;
	*) fail "cannot fetch $1: HTTP status $status: $(head -c 300 "$2" | tr -cd '[:print:]')" ;;
	esac
}

# workdir creates a temporary directory, which is removed when the script exits.
workdir() {
	dir=$(mktemp -d) || fail 'cannot make a temporary directory'
	trap 'rm -rf "$dir"' EXIT
	trap 'exit 1' HUP INT TERM
}
