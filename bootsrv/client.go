package bootsrv

import (
	"net/http"
	"net/netip"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// resolveAllowedClientAddr returns the client's address: the peer's, or behind trusted proxies the
// one in X-Forwarded-For. Each proxy appends the address of its peer, so the header is read from
// the right, and the first address that is not a trusted proxy is the client. Addresses further
// left are ignored, because the client can forge them. Errors: Invalid for a malformed header of a
// trusted proxy, Denied for a client outside Config.Allow.
func (s *Server) resolveAllowedClientAddr(r *http.Request) (netip.Addr, error) {
	client := peerAddr(r)
	if len(s.cfg.Proxies) > 0 && anyPrefixContains(s.cfg.Proxies, client) {
		forwarded := r.Header["X-Forwarded-For"]
		for i := len(forwarded) - 1; i >= 0; i-- {
			addr, isProxy, err := s.parseForwardedFor(forwarded[i])
			if err != nil {
				return netip.Addr{}, err
			}
			client = addr
			if !isProxy {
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
func (s *Server) parseForwardedFor(line string) (client netip.Addr, isProxy bool, err error) {
	for {
		comma := strings.LastIndexByte(line, ',')
		client, ok := parseForwardedAddr(strings.Trim(line[comma+1:], " \t"))
		if !ok {
			return netip.Addr{}, false, lifecycle.Invalid.Errorf(
				"a trusted proxy sent an X-Forwarded-For header that is not a list of IP addresses: correct the proxy")
		}

		if !anyPrefixContains(s.cfg.Proxies, client) {
			return client, false, nil
		}
		if comma < 0 {
			return client, true, nil
		}
		line = line[:comma]
	}
}

// parseForwardedAddr parses an address with or without a port.
func parseForwardedAddr(word string) (netip.Addr, bool) {
	if addr, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(word, "["), "]")); err == nil {
		bracketed := strings.HasPrefix(word, "[")
		unbalanced := bracketed != strings.HasSuffix(word, "]")
		bracketedIPv4 := bracketed && addr.Is4()
		if unbalanced || bracketedIPv4 || addr.Zone() != "" {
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
// "https://head1.cluster.local". Without Config.BaseURL, it uses the Host header, which must be a
// plain host and port because base becomes part of scripts. Errors: Invalid.
func (s *Server) resolveBaseURL(r *request) (string, error) {
	if s.baseURL != "" {
		return s.baseURL, nil
	}
	if !isPlainHost(r.Host) {
		return "", lifecycle.Invalid.Errorf("the Host header must be a plain name or address with or without a port")
	}

	forwardedFromTLS := r.Header.Get("X-Forwarded-Proto") == "https" &&
		anyPrefixContains(s.cfg.Proxies, peerAddr(r.Request))
	if r.TLS != nil || forwardedFromTLS {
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
