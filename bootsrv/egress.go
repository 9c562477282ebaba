package bootsrv

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Egress lists the hosts and networks to which a [Source] may connect. Everything else is denied,
// because config URLs come from node attributes, and anyone who can set attributes could otherwise
// reach any host that this server can reach.
//
// Egress checks the address of each connection when it is made, so DNS rebinding has no effect.
// Addresses outside the public internet (IANA special-purpose registries: loopback, private,
// shared, documentation, …) need a prefix in Private. Link-local addresses (including cloud
// metadata services), multicast and unspecified addresses are always denied. An IPv6 address that
// contains an IPv4 address (mapped, NAT64, 6to4) is treated like that IPv4 address.
//
// Do not change an Egress after its first use. Egress is safe for concurrent use.
type Egress struct {
	// Hosts lists the allowed hosts: a name or address, or ".example.com" for all its subdomains.
	// An empty list allows none.
	Hosts    []string
	Private  []netip.Prefix // allowed addresses outside of the public internet
	Resolver *net.Resolver  // nil means the system's
}

const dialTimeout = 10 * time.Second

// CheckHostAllowed returns nil if Hosts allows a host. Errors: Denied when Hosts does not include
// the host; Invalid when host, or an entry of Hosts, is not a host name or address. Addresses in
// octal, in hexadecimal or as a single number are Invalid.
func (e Egress) CheckHostAllowed(host string) error {
	return lifecycle.Wrap(e.checkHostInAllowlist(host), "")
}

func (e Egress) checkHostInAllowlist(host string) error {
	name, ok := canonicalHost(host)
	if !ok {
		return lifecycle.Invalid.Errorf("%.100q is not a host name or an IP address in standard notation", host)
	}

	for _, entry := range e.Hosts {
		suffix, isWildcard := strings.CutPrefix(entry, ".")
		allowed, ok := canonicalHost(suffix)
		switch {
		case !ok:
			return lifecycle.Invalid.Errorf(
				"the allowed sources (in Go, Egress.Hosts) have %.100q: use a host, an address, or .example.com", entry)
		case !isWildcard && name == allowed, isWildcard && strings.HasSuffix(name, "."+allowed):
			return nil
		}
	}
	return lifecycle.Denied.Errorf(
		"the host %.100q is not allowed: add it to the sources (in Go, Egress.Hosts) if it is trusted", host)
}

// canonicalHost returns a host in the form used for comparisons. Unusual forms of addresses
// ("127.1", "0x7f000001", "2130706433") are refused, because some resolvers accept them as
// addresses.
func canonicalHost(host string) (string, bool) {
	if a, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")); err == nil {
		return a.Unmap().String(), a.Zone() == ""
	}

	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if len(host) == 0 || len(host) > 253 {
		return "", false
	}
	labels := strings.Split(host, ".")
	for _, l := range labels {
		if l == "" || len(l) > 63 || l[0] == '-' || strings.Trim(l, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return "", false
		}
	}

	last := labels[len(labels)-1]
	return host, last[0] < '0' || last[0] > '9'
}

// DialContext connects to "host:port" if both the host and its resolved address are allowed.
// DialContext can be used in an [http.Transport]. Errors: Denied, Invalid, Unavailable, Timeout,
// Canceled.
func (e Egress) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := e.dialAllowed(ctx, network, address)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return conn, nil
}

func (e Egress) dialAllowed(ctx context.Context, network, address string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("%.100q is not host:port", address)
	}
	if err := e.checkHostInAllowlist(host); err != nil {
		return nil, err
	}

	checkResolvedAddr := func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return lifecycle.Denied.Errorf("%.100q is not an IP address", address)
		}
		return e.checkAddrAllowed(to.Addr())
	}
	d := net.Dialer{Timeout: dialTimeout, Resolver: e.Resolver, Control: checkResolvedAddr}
	conn, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, classifyNetworkError(ctx, err)
	}
	return conn, nil
}

// classifyNetworkError returns a network error with a kind.
func classifyNetworkError(ctx context.Context, err error) error {
	var known *lifecycle.Error
	var certificate *tls.CertificateVerificationError
	var netErr net.Error
	switch {
	case errors.As(err, &known):
		return known.Kind.Errorf("%w", known)
	case ctx.Err() != nil:
		return lifecycle.KindOf(ctx.Err()).Errorf("the host did not respond in time: %w", ctx.Err())
	case errors.As(err, &certificate):
		return lifecycle.Unavailable.Errorf(
			"the host's certificate is not trusted: %w; add the site's CA bundle to the TLS configuration", certificate)
	case errors.As(err, &netErr) && netErr.Timeout():
		return lifecycle.Timeout.Errorf("%w; check the network", err)
	}
	return lifecycle.Unavailable.Errorf("%w; check the host and the network", err)
}

// checkAddrAllowed returns a Denied error unless connections to the address are allowed.
func (e Egress) checkAddrAllowed(to netip.Addr) error {
	a := to.Unmap().WithZone("")
	if a.IsUnspecified() || a.IsMulticast() || a.IsLinkLocalUnicast() || a == limitedBroadcast {
		return lifecycle.Denied.Errorf(
			"connections to %s are always denied: the address is unspecified, multicast, broadcast or link-local", to)
	}
	if inner, ok := embeddedIPv4(a); ok {
		return e.checkAddrAllowed(inner)
	}

	contains := func(p netip.Prefix) bool { return p.Contains(a) }
	isPublic := isGlobalUnicast(a) && !slices.ContainsFunc(specialPurpose, contains)
	if isPublic || slices.ContainsFunc(e.Private, contains) {
		return nil
	}
	return lifecycle.Denied.Errorf("%s is not an address of the public internet: to allow connections, "+
		"add its prefix to the private networks (in Go, Egress.Private)", to)
}

// Transport returns an HTTP transport that connects only to allowed hosts. The transport keeps no
// idle connections, uses no proxy, and neither requests nor decompresses compressed responses. A
// nil config means the system's certificate authorities.
func (e Egress) Transport(config *tls.Config) *http.Transport {
	return &http.Transport{
		DialContext: e.dialAllowed, TLSClientConfig: config.Clone(), TLSHandshakeTimeout: dialTimeout,
		DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 64 << 10,
	}
}

var limitedBroadcast = netip.AddrFrom4([4]byte{255, 255, 255, 255})

// isGlobalUnicast reports whether a is an IPv4 address or in the public range of IPv6;
// specialPurpose has the exceptions.
func isGlobalUnicast(a netip.Addr) bool { return a.Is4() || a.As16()[0]&0xe0 == 0x20 } // 2000::/3, RFC 4291 section 2.4

// specialPurpose are the blocks of the IANA special-purpose address registries (RFC 6890) that are
// not globally reachable, or are tunnels to unknown addresses.
var specialPurpose = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"),
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("127.0.0.0/8"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.0.0.0/24"),
	netip.MustParsePrefix("192.0.2.0/24"),
	netip.MustParsePrefix("192.88.99.0/24"),
	netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("198.51.100.0/24"),
	netip.MustParsePrefix("203.0.113.0/24"),
	netip.MustParsePrefix("240.0.0.0/4"),
	netip.MustParsePrefix("2001::/23"),
	netip.MustParsePrefix("2001:db8::/32"),
	netip.MustParsePrefix("3fff::/20"),
}

// embeddedIPv4 returns the IPv4 address inside an IPv6 address: NAT64 (RFC 6052), 6to4 (RFC 3056),
// IPv4-translated (RFC 7915) and IPv4-compatible (RFC 4291).
func embeddedIPv4(a netip.Addr) (netip.Addr, bool) {
	if a.Is4() {
		return a, false
	}
	b := a.As16()
	switch {
	case nat64.Contains(a), translated.Contains(a), compatible.Contains(a) && a != netip.IPv6Loopback():
		return netip.AddrFrom4([4]byte(b[12:])), true
	case sixToFour.Contains(a):
		return netip.AddrFrom4([4]byte(b[2:6])), true
	}
	return a, false
}

var (
	nat64      = netip.MustParsePrefix("64:ff9b::/96")
	translated = netip.MustParsePrefix("::ffff:0:0:0/96")
	compatible = netip.MustParsePrefix("::/96")
	sixToFour  = netip.MustParsePrefix("2002::/16")
)
