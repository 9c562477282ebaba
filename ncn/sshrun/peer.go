package sshrun

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// peer is a node's validated name and address, for one call.
type peer struct {
	name string
	host string
	port string

	settings       hostSettings  // from Config.ConfigFile
	connectTimeout time.Duration // its ConnectTimeout, or 0 if Config.Timeout applies
}

// hostNamePattern matches host names, ssh's aliases and IPv6 zones. None has a shell metacharacter.
var hostNamePattern = regexp.MustCompile(`^\w[-\w.+]{0,252}$`)

// peerFromNode validates node and returns its peer. A malformed name, address or port is Invalid.
func (r *Runner) peerFromNode(ctx context.Context, node lifecycle.Node) (peer, error) {
	if err := lifecycle.CheckName(node.Name); err != nil {
		return peer{}, lifecycle.Wrap(err, "")
	}
	if err := clock.CheckNotNegative("Config.Timeout", r.cfg.Timeout); err != nil {
		return peer{}, err
	}

	p := peer{name: node.Name, host: cmp.Or(node.Addr, node.Name)}
	if r.cfg.Port != 0 {
		p.port = strconv.Itoa(r.cfg.Port)
	}
	host, port, err := net.SplitHostPort(node.Addr)
	hasPort := err == nil
	if hasPort {
		p.host, p.port = host, port
	}
	p.host = strings.TrimSuffix(strings.TrimPrefix(p.host, "["), "]")
	if !isValidHost(p.host) {
		return peer{}, p.errorf(lifecycle.Invalid, "%q is not an address: must be host, host:port, or an IP address",
			node.Addr)
	}
	if isPortGiven := hasPort || r.cfg.Port != 0; isPortGiven && !isValidPort(p.port) {
		return peer{}, p.errorf(lifecycle.Invalid, "%q has no valid port", node.Addr)
	}
	if r.jumpDepth > 0 { // a jump host has no name
		p.name = p.host
	}

	if r.cfg.ConfigFile == "" {
		p.port = cmp.Or(p.port, "22")
		return p, nil
	}
	if err := r.applyConfigFile(ctx, &p, hasPort); err != nil {
		if ctx.Err() != nil {
			return peer{}, p.contextError(ctx, "reading "+r.cfg.ConfigFile)
		}
		return peer{}, p.errorf(lifecycle.Invalid, "%s: %w", r.cfg.ConfigFile, err)
	}
	return p, nil
}

func isValidPort(port string) bool {
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}

func isValidHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return hostNamePattern.MatchString(host)
	}
	return ip.Zone() == "" || hostNamePattern.MatchString(ip.Zone())
}

func (p peer) errorf(kind lifecycle.Kind, format string, args ...any) error {
	return lifecycle.Wrap(kind.Errorf(format, args...), p.name)
}

// dialAddress returns the host and port to dial.
func (p peer) dialAddress() string { return net.JoinHostPort(p.host, p.port) }

// connKey returns the peer's key in the connection cache. It includes the name so that two nodes
// that were given the same address by mistake do not share a connection.
func (p peer) connKey() string { return p.name + " " + p.dialAddress() }

// hostKeyAddresses returns the addresses under which the peer's host keys are stored.
func (p peer) hostKeyAddresses() []string {
	if alias := p.settings.get("hostkeyalias"); alias != "" {
		return []string{net.JoinHostPort(alias, "22")}
	}
	return slices.Compact([]string{strings.ToLower(net.JoinHostPort(p.name, p.port)), strings.ToLower(p.dialAddress())})
}

// hostKeyLookupAddresses returns hostKeyAddresses followed by the same names without a port, which
// OpenSSH tries last (sshconnect.c).
func (p peer) hostKeyLookupAddresses() []string {
	if p.port == "22" {
		return p.hostKeyAddresses()
	}
	portless := p
	portless.port = "22"
	return slices.Compact(append(p.hostKeyAddresses(), portless.hostKeyAddresses()...))
}

// knownHostsNames returns the peer's names in known_hosts format.
func (p peer) knownHostsNames() (names []string) {
	for _, address := range p.hostKeyAddresses() {
		names = append(names, knownhosts.Normalize(address))
	}
	return names
}

// contextError returns the error for a context that ended before a command was sent.
func (p peer) contextError(ctx context.Context, during string) error {
	return p.errorf(lifecycle.KindOf(ctx.Err()), "%s: %w; nothing was run", during, context.Cause(ctx))
}
