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
	name, portText, err := net.SplitHostPort(host)
	if err != nil {
		name = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
		portText = strconv.Itoa(port)
	}

	portNumber, err := strconv.ParseUint(portText, 10, 16)
	isValidPort := err == nil && portNumber != 0
	if !isValidPort || !isValidHost(name) {
		return "", invalidAddressError(host)
	}
	return net.JoinHostPort(strings.ToLower(name), strconv.FormatUint(portNumber, 10)), nil
}

// isValidHost reports whether host is a host name, or an IP address with an optional zone.
func isValidHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return hasOnlyHostNameChars(host)
	}
	return ip.Zone() == "" || hasOnlyHostNameChars(ip.Zone())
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
