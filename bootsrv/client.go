package bootsrv

import (
	"context"
	"net/http"
	"net/netip"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// resolveAllowedClientAddr returns the client's address: the peer's, or behind trusted proxies the
// one in X-Forwarded-For. Each proxy appends the address of its peer, so resolveAllowedClientAddr
// reads the header from the right. The first address that is not a trusted proxy is the client.
// Addresses further left are ignored, because the client can forge them. Errors: Invalid for a
// malformed header of a trusted proxy, Denied for a client outside Config.Allow.
func (s *Server) resolveAllowedClientAddr(r *http.Request) (netip.Addr, error) {
	client := peerAddr(r)
	if len(s.cfg.Proxies) > 0 && anyPrefixContains(s.cfg.Proxies, client) {
		forwarded := r.Header["X-Forwarded-For"]
		for i := len(forwarded) - 1; i >= 0; i-- {
			far, proxy, err := s.parseForwardedFor(forwarded[i])
			if err != nil {
				return netip.Addr{}, err
			}
			client = far
			if !proxy {
				break
			}
		}
	}
	if s.isOutsideAllowedNetworks(client) {
		return client, lifecycle.Denied.Errorf(
			"%s is not allowed to use this server: add its network to the allowed networks", formatClientAddr(client))
	}
	return client, nil
}

func (s *Server) isOutsideAllowedNetworks(client netip.Addr) bool {
	return len(s.cfg.Allow) > 0 && !anyPrefixContains(s.cfg.Allow, client)
}

// parseForwardedFor reads one header line from the right, up to the first address that is not a
// trusted proxy.
func (s *Server) parseForwardedFor(line string) (client netip.Addr, proxy bool, err error) {
	for more := true; more; {
		word := line
		cut := strings.LastIndexByte(line, ',')
		if more = cut >= 0; more {
			line, word = line[:cut], line[cut+1:]
		}
		client, ok := parseForwardedAddr(strings.Trim(word, " \t"))
		if !ok {
			return netip.Addr{}, false, lifecycle.Invalid.Errorf(
				"a trusted proxy sent an X-Forwarded-For header that is not a list of IP addresses: correct the proxy")
		}
		if !anyPrefixContains(s.cfg.Proxies, client) {
			return client, false, nil
		}
		if !more {
			return client, true, nil
		}
	}
	return client, true, nil
}

// parseForwardedAddr parses an address with or without a port.
func parseForwardedAddr(word string) (netip.Addr, bool) {
	if addr, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(word, "["), "]")); err == nil {
		bracketed := strings.HasPrefix(word, "[")
		if bracketed != strings.HasSuffix(word, "]") || bracketed && addr.Is4() || addr.Zone() != "" {
			return netip.Addr{}, false
		}
		return addr.Unmap(), true
	}
	withPort, err := netip.ParseAddrPort(word)
	if err != nil || withPort.Addr().Zone() != "" {
		return netip.Addr{}, false
	}
	return withPort.Addr().Unmap(), true
}

// peerAddr returns the address of the connection's peer, or the zero Addr if the connection is not
// IP.
func peerAddr(r *http.Request) netip.Addr { return parseRemoteAddr(r.RemoteAddr) }

func parseRemoteAddr(remote string) netip.Addr {
	peer, err := netip.ParseAddrPort(remote)
	if err != nil {
		return netip.Addr{}
	}
	return peer.Addr().Unmap().WithZone("")
}

func anyPrefixContains(nets []netip.Prefix, addr netip.Addr) bool {
	for _, n := range nets {
		if n.Contains(addr) {
			return true
		}
	}
	return false
}

func formatClientAddr(addr netip.Addr) string {
	if !addr.IsValid() {
		return "a client without an IP address"
	}
	return addr.String()
}

// resolveBaseURL returns the URL of this server, without a slash at the end:
// "https://head1.cluster.local". Without Config.BaseURL, resolveBaseURL uses the Host header, which
// must be a plain host and port because base becomes part of scripts. Errors: Invalid.
func (s *Server) resolveBaseURL(r *request) (string, error) {
	if s.baseURL != "" {
		return s.baseURL, nil
	}
	if !isPlainHost(r.Host) {
		return "", lifecycle.Invalid.Errorf("the Host header must be a plain name or address with or without a port")
	}
	if r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https" &&
		anyPrefixContains(s.cfg.Proxies, peerAddr(r.Request)) {
		return "https://" + r.Host, nil
	}
	return "http://" + r.Host, nil
}

func isPlainHost(host string) bool {
	if host == "" || len(host) > maxSegmentBytes {
		return false
	}
	for i := range len(host) {
		if c := host[i]; !nodekey.IsAlnum(c) && strings.IndexByte(".-:[]_", c) < 0 {
			return false
		}
	}
	return true
}

// bootToken returns the request's token for the [Gate], or "".
func bootToken(r *request) string {
	if token := r.Header.Get("X-Boot-Token"); token != "" || r.URL.RawQuery == "" {
		return token
	}
	return r.URL.Query().Get("token")
}

// identifyNode returns the requesting node; see [nodeIdentifier.identifyNode].
func (s *Server) identifyNode(ctx context.Context, r *request) (*Node, error) {
	if r.node != nil {
		return r.node, nil
	}
	if s.cfg.Nodes == nil {
		return nil, lifecycle.NotFound.Errorf("this server has no list of nodes")
	}
	return nodeIdentifier{nodes: s.cfg.Nodes, trustHeaders: s.cfg.TrustHeaders}.identifyNode(ctx, r.from, r.Header)
}

// nodeIdentifier identifies the requesting node.
type nodeIdentifier struct {
	nodes        Nodes
	trustHeaders bool
}

// identifyNode returns the requesting node. The client's address identifies the node. The identity
// headers of installers and switches must not contradict the address:
//
//   - the address belongs to a node, and no header names another known node: that node;
//   - the address and a header, or two headers, name different known nodes: Denied, with both
//     names;
//   - no node has the address: NotFound; or, with trustHeaders, the node that the headers name.
//
// Headers that are malformed or name an unknown node are ignored, because some machines send "Not
// Specified". Unavailable means that the list of nodes is not loaded yet.
func (i nodeIdentifier) identifyNode(ctx context.Context, from netip.Addr, h http.Header) (*Node, error) {
	addr := nodekey.NormalizeAddr(from).String()
	byAddr, err := i.findNodeOrNil(ctx, ByAddr, addr)
	if err != nil {
		return nil, err
	}
	named, err := i.nodeFromHeaders(ctx, h, byAddr)
	switch {
	case err != nil:
		return nil, err
	case byAddr != nil:
		return byAddr, nil
	case named != nil && i.trustHeaders:
		return named, nil
	case named != nil:
		return nil, lifecycle.NotFound.Errorf(
			"no node has the address %s; identity headers are used only with TrustHeaders "+
				"(ncnctl bootsrv serve --trust-headers)", addr)
	}
	return nil, lifecycle.NotFound.Errorf("no node has the address %s: add it to the list of nodes", addr)
}

// findNodeOrNil calls Find, and returns nil without an error for NotFound.
func (i nodeIdentifier) findNodeOrNil(ctx context.Context, kind KeyKind, key string) (*Node, error) {
	n, err := i.nodes.Find(ctx, kind, key)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return nil, nil // an unknown key is not an error here
	}
	return n, err
}

// nodeFromHeaders returns the node that the headers name, or nil. Headers that name different nodes
// are a Denied error, and so is a header that names another node than byAddr.
func (i nodeIdentifier) nodeFromHeaders(ctx context.Context, h http.Header, byAddr *Node) (*Node, error) {
	var named *Node
	err := forEachIdentityHeader(h, func(header string, kind KeyKind, key string) error {
		n, err := i.findNodeOrNil(ctx, kind, key)
		switch {
		case n == nil || err != nil:
			return err
		case byAddr != nil && byAddr.Name != n.Name:
			return lifecycle.Denied.Errorf("the client has the address of %s, but its %s header names %s: correct "+
				"the list of nodes, or investigate the client",
				byAddr.Name, header, n.Name)
		case named != nil && named.Name != n.Name:
			return lifecycle.Denied.Errorf("one header of the request names %s, but its %s header names %s: correct "+
				"the list of nodes, or investigate the client",
				named.Name, header, n.Name)
		}
		named = n
		return nil
	})
	return named, err
}

// Limits for the identity headers of one request.
const (
	maxIdentityValues      = 16
	maxIdentityHeaderBytes = 256 // per header value
)

// identityHeaders lists the headers, in the spelling of net/http.
var identityHeaders = [...]struct {
	header string
	kind   KeyKind
}{
	{"X-System-Serial-Number", BySerial}, // Anaconda with inst.ks.sendsn
	{"Cumulus-Serial", BySerial},         // Cumulus Linux ZTP
	{"Cumulus-Mgmt-Mac", ByMAC},
	{"Cumulus-Base-Mac", ByMAC},
	{"Serial-Number", BySerial}, // SONiC ZTP
	{"Base-Mac-Address", ByMAC},
}

// forEachIdentityHeader calls found for each well-formed identity in the headers.
func forEachIdentityHeader(h http.Header, found func(header string, kind KeyKind, key string) error) error {
	left := maxIdentityValues
	tell := func(header string, kind KeyKind) error {
		for _, value := range h[header] {
			key, ok := parseIdentityHeader(kind, value)
			if !ok || left == 0 {
				continue
			}
			left--
			if err := found(header, kind, key); err != nil {
				return err
			}
		}
		return nil
	}
	for _, id := range identityHeaders {
		if err := tell(id.header, id.kind); err != nil {
			return err
		}
	}
	for _, header := range anacondaMACHeaders {
		if h[header] == nil {
			break
		}
		if err := tell(header, ByMAC); err != nil {
			return err
		}
	}
	return nil
}

// anacondaMACHeaders are the headers of Anaconda with inst.ks.sendmac: one per interface, counted
// from 0.
var anacondaMACHeaders = [...]string{
	"X-Rhn-Provisioning-Mac-0", "X-Rhn-Provisioning-Mac-1", "X-Rhn-Provisioning-Mac-2", "X-Rhn-Provisioning-Mac-3",
	"X-Rhn-Provisioning-Mac-4", "X-Rhn-Provisioning-Mac-5", "X-Rhn-Provisioning-Mac-6", "X-Rhn-Provisioning-Mac-7",
}

// parseIdentityHeader parses one header value: a serial number, or a MAC address, optionally after
// the interface's name.
func parseIdentityHeader(kind KeyKind, value string) (string, bool) {
	value = strings.TrimSpace(value)
	if value == "" || len(value) > maxIdentityHeaderBytes {
		return "", false
	}
	if kind == ByMAC {
		return nodekey.NormalizeMAC(value[strings.LastIndexByte(value, ' ')+1:])
	}
	return value, nodekey.IsValidSerial(value)
}
