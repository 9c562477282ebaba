package bootsrv

import (
	"context"
	"net/http"
	"net/netip"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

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
		case err != nil:
			return err
		case n == nil:
			return nil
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
	visit := func(header string, kind KeyKind) error {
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
		if err := visit(id.header, id.kind); err != nil {
			return err
		}
	}

	for _, header := range anacondaMACHeaders {
		if h[header] == nil {
			break
		}
		if err := visit(header, ByMAC); err != nil {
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
