package bmcpeer

import (
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// JoinHostPort returns "host:port" for "host" or "host:port", with port as the default. A malformed
// host name or port is an error.
func JoinHostPort(host string, port int) (string, error) {
	h, p, err := net.SplitHostPort(host)
	if err != nil {
		h, p = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]"), strconv.Itoa(port)
	}
	n, err := strconv.ParseUint(p, 10, 16)
	if err != nil || n == 0 {
		return "", invalidAddressError(host)
	}
	ip, err := netip.ParseAddr(h)
	if err != nil && !hasOnlyHostNameChars(h) || ip.Zone() != "" && !hasOnlyHostNameChars(ip.Zone()) {
		return "", invalidAddressError(host)
	}
	return net.JoinHostPort(strings.ToLower(h), strconv.FormatUint(n, 10)), nil
}

// hasOnlyHostNameChars reports whether a name has only characters of host names.
func hasOnlyHostNameChars(host string) bool {
	for _, r := range host {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', strings.ContainsRune(".-_", r):
		default:
			return false
		}
	}
	return host != ""
}

type invalidAddressError string

func (e invalidAddressError) Error() string {
	return strconv.Quote(string(e)) + ` is not the address of a BMC: want "host" or "host:port"`
}
