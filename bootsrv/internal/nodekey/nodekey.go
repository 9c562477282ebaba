// Package nodekey validates and normalizes the keys that identify a node: UID, UUID, serial number,
// MAC and IP address.
package nodekey

import (
	"encoding/hex"
	"net/netip"
	"strings"
)

// MaxBytes is the maximum length of a UID, serial number or other name.
const MaxBytes = 128

// NormalizeUID returns a UID in the form of a UUID (with or without dashes) in lower case, because
// firmware uses either case. Other UIDs are returned unchanged.
func NormalizeUID(s string) string {
	if len(s) != 32 && len(s) != 36 {
		return s
	}
	for i := range len(s) {
		if c := s[i]; c != '-' && !isHex(c) {
			return s
		}
	}
	return strings.ToLower(s)
}

// IsValidUID reports whether s can safely be the last part of a URL's path, also behind proxies.
func IsValidUID(s string) bool {
	if len(s) > MaxBytes || strings.Trim(s, ".") == "" {
		return false
	}
	for i := range len(s) {
		if c := s[i]; !IsAlnum(c) && !strings.ContainsRune("._:-", rune(c)) {
			return false
		}
	}
	return true
}

// NormalizeUUID returns a UUID (8-4-4-4-12 hexadecimal digits) in lower case. UUIDs with 32 equal
// digits are refused, because firmware uses them for "none".
func NormalizeUUID(s string) (string, bool) {
	if len(s) != 36 {
		return "", false
	}

	allEqual := true
	for i := range len(s) {
		switch i {
		case 8, 13, 18, 23:
			if s[i] != '-' {
				return "", false
			}
		default:
			if !isHex(s[i]) {
				return "", false
			}
			allEqual = allEqual && s[i] == s[0]
		}
	}
	return strings.ToLower(s), !allEqual
}

// NormalizeMAC returns a MAC address in lower case with colons, and false unless s is a unicast
// address in a usual notation.
func NormalizeMAC(s string) (string, bool) {
	var bare [12]byte
	n := 0
	for i := range len(s) {
		switch c := s[i]; {
		case c == ':' || c == '-' || c == '.':
		case !isHex(c) || n == len(bare):
			return "", false
		default:
			bare[n] = c | 0x20 // converts to lower case, and leaves digits unchanged
			n++
		}
	}

	var raw [6]byte
	if _, err := hex.Decode(raw[:], bare[:n]); err != nil || n != len(bare) {
		return "", false
	}
	if isMulticast := raw[0]&1 != 0; isMulticast || raw == [6]byte{} {
		return "", false
	}

	var canonical [17]byte
	for i := range raw {
		if i > 0 {
			canonical[3*i-1] = ':'
		}
		copy(canonical[3*i:], bare[2*i:2*i+2])
	}

	switch {
	case s == string(canonical[:]):
		return s, true
	case hasValidMACSeparators(s):
		return string(canonical[:]), true
	}
	return "", false
}

// hasValidMACSeparators reports whether the separators of a MAC address are at the usual positions.
func hasValidMACSeparators(s string) bool {
	for i := range len(s) {
		isSeparator := !isHex(s[i])
		switch len(s) {
		case 12:
		case 14: // 5254.0012.3456
			if isSeparator != (i == 4 || i == 9) {
				return false
			}
		case 17: // 52-54-00-12-34-56
			if isSeparator != (i%3 == 2) {
				return false
			}
			if isSeparator && s[i] != s[2] {
				return false
			}
		default:
			return false
		}
	}
	return true
}

// IsValidSerial reports whether s is printable ASCII without leading or trailing spaces, and not
// too long.
func IsValidSerial(s string) bool {
	if len(s) > MaxBytes || s != strings.TrimSpace(s) {
		return false
	}
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' {
			return false
		}
	}
	return true
}

// NormalizeArch converts an rpm or Debian architecture name, in any case, to the rpm name. An empty
// name stays empty.
func NormalizeArch(s string) (string, bool) {
	switch s = strings.ToLower(s); s {
	case "", "x86_64", "aarch64":
		return s, true
	case "amd64":
		return "x86_64", true
	case "arm64", "aarm64":
		return "aarch64", true
	}
	return "", false
}

// NormalizeAddr returns an address without its zone, and an IPv4-mapped address as IPv4.
func NormalizeAddr(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

func isHex(c byte) bool {
	return (c >= '0' && c <= '9') || (c >= 'a' && c <= 'f') || (c >= 'A' && c <= 'F')
}

// IsAlnum reports whether c is an ASCII letter or digit.
func IsAlnum(c byte) bool {
	return (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
}
