package bootsrv_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestEgressHosts(t *testing.T) {
	e := bootsrv.Egress{Hosts: []string{"configs.test", ".example.com", "192.0.2.7", "[2001:db8::7]"}}
	tests := map[string]lifecycle.Kind{
		"configs.test":     "",
		"CONFIGS.test":     "",
		"configs.test.":    "",
		"a.example.com":    "",
		"a.b.EXAMPLE.com":  "",
		"192.0.2.7":        "",
		"::ffff:192.0.2.7": "",
		"2001:db8::7":      "",
		"2001:db8:0::7":    "",

		"example.com":             lifecycle.Denied,
		"badexample.com":          lifecycle.Denied,
		"configs.test.evil.test":  lifecycle.Denied,
		"aconfigs.test":           lifecycle.Denied,
		"localhost":               lifecycle.Denied,
		"192.0.2.8":               lifecycle.Denied,
		"127.0.0.1":               lifecycle.Denied,
		"::1":                     lifecycle.Denied,
		"::":                      lifecycle.Denied,
		"a.example.com.evil.test": lifecycle.Denied,

		"":                   lifecycle.Invalid,
		".":                  lifecycle.Invalid,
		"..":                 lifecycle.Invalid,
		".example.com":       lifecycle.Invalid,
		"a..example.com":     lifecycle.Invalid,
		"3221225991":         lifecycle.Invalid,
		"0300.0.2.7":         lifecycle.Invalid,
		"0xc0000207":         lifecycle.Invalid,
		"192.0.519":          lifecycle.Invalid,
		"0xc0.0.2.7":         lifecycle.Invalid,
		"192.0.2.07":         lifecycle.Invalid,
		"192.0.2.7.":         lifecycle.Invalid,
		"127.1":              lifecycle.Invalid,
		"fe80::1%eth0":       lifecycle.Invalid,
		"１９２.0.2.7":          lifecycle.Invalid,
		"a b.example.com":    lifecycle.Invalid,
		"-a.example.com":     lifecycle.Invalid,
		"a\x00.example.com":  lifecycle.Invalid,
		"a/.example.com":     lifecycle.Invalid,
		"user@a.example.com": lifecycle.Invalid,
		"a.example.com:443":  lifecycle.Invalid,
		"ⅼocalhost":          lifecycle.Invalid,
	}
	for host, want := range tests {
		t.Run(fmt.Sprintf("%.60q", host), func(t *testing.T) {
			err := e.CheckHostAllowed(host)
			require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
		})
	}

	t.Run("an empty list allows nothing", func(t *testing.T) {
		require.ErrorIs(t, bootsrv.Egress{}.CheckHostAllowed("configs.test"), lifecycle.Denied)
	})

	for _, entry := range []string{"", "*", "*.example.com", "https://configs.test", "configs.test:443", "1234", "."} {
		t.Run("invalid entry "+entry, func(t *testing.T) {
			egress := bootsrv.Egress{Hosts: []string{entry}}
			require.ErrorIs(t, egress.CheckHostAllowed("configs.test"), lifecycle.Invalid)
		})
	}
}

// An address is classified in the same way in every notation.
func TestEgressAddresses(t *testing.T) {
	withPrivate := bootsrv.Egress{Private: []netip.Prefix{
		netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("fd00:1::/32"), netip.MustParsePrefix("0.0.0.0/0"),
	}}
	tests := map[string]struct {
		addrs                          []string
		wantByDefault, wantWithPrivate error
	}{
		"public": {
			addrs: []string{
				"93.184.216.34", "2606:2800:220:1::1", "::ffff:93.184.216.34", "64:ff9b::93.184.216.34",
				"2002:5db8:d822::1", "172.32.0.1",
			},
		},
		"allowed by Private": {
			addrs: []string{
				"127.0.0.1", "127.255.255.254", "10.1.2.3", "172.16.0.1", "172.31.255.255", "192.168.1.1",
				"100.64.0.1", "100.100.100.200", "198.18.0.1", "192.0.0.192", "240.0.0.1", "0.1.2.3",
				"::ffff:127.0.0.1", "::ffff:10.1.2.3", "64:ff9b::10.1.2.3", "64:ff9b::7f00:1", "2002:7f00:1::",
				"2002:a01:203::1", "::ffff:0:127.0.0.1", "::127.0.0.1", "fd00:1::1",
			},
			wantByDefault: lifecycle.Denied,
		},
		"denied": {
			addrs: []string{
				"169.254.169.254", "::ffff:169.254.169.254", "64:ff9b::a9fe:a9fe", "2002:a9fe:a9fe::",
				"::169.254.169.254", "0.0.0.0", "::", "224.0.0.1", "239.255.255.250", "255.255.255.255", "fe80::1",
				"febf::1", "ff02::1", "::1", "fc00::1", "fd00:ec2::254", "fec0::1", "64:ff9b:1::7f00:1", "2001::1",
				"2001:db8::1", "100::1", "3fff::1",
			},
			wantByDefault:   lifecycle.Denied,
			wantWithPrivate: lifecycle.Denied,
		},
	}
	for name, tt := range tests {
		for _, text := range tt.addrs {
			t.Run(name+"/"+text, func(t *testing.T) {
				addr := netip.MustParseAddr(text)

				require.ErrorIs(t, bootsrv.CheckEgressAddr(bootsrv.Egress{}, addr), tt.wantByDefault)
				require.ErrorIs(t, bootsrv.CheckEgressAddr(withPrivate, addr), tt.wantWithPrivate)
			})
		}
	}
}

// fakeDNSServer responds to each query for an IPv4 address with the next of its responses, and then
// repeats the last.
type fakeDNSServer struct {
	mu        sync.Mutex
	responses []string
	requests  int
}

// newResolver returns a resolver that queries the server over an in-memory connection, framed like
// TCP (RFC 1035 section 4.2.2).
func (n *fakeDNSServer) newResolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go n.serveConn(server)
		return client, nil
	}}
}

func (n *fakeDNSServer) serveConn(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	for {
		var length [2]byte
		if _, err := conn.Read(length[:]); err != nil {
			return
		}
		query := make([]byte, binary.BigEndian.Uint16(length[:]))
		if _, err := conn.Read(query); err != nil {
			return
		}

		// The question follows the 12-byte header: a name made of labels, a type and a class.
		end := 12
		for query[end] != 0 {
			end += 1 + int(query[end])
		}
		question := query[12 : end+5]
		reply := append([]byte{query[0], query[1], 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, question...)
		if question[len(question)-3] == 1 { // type A gets one answer record
			reply[7] = 1
			reply = append(reply, 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4)
			reply = append(reply, n.nextResponse()...)
		}

		binary.BigEndian.PutUint16(length[:], uint16(len(reply)))
		if _, err := conn.Write(append(length[:], reply...)); err != nil {
			return
		}
	}
}

func (n *fakeDNSServer) nextResponse() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	a := netip.MustParseAddr(n.responses[min(n.requests, len(n.responses)-1)]).As4()
	n.requests++
	return a[:]
}

func startCountingListener(t *testing.T, addr string) (port string, accepted func() int) {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(addr, "0"))
	require.NoError(t, err)

	var mu sync.Mutex
	n := 0
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			n++
			mu.Unlock()
			_ = c.Close()
		}
	}()
	t.Cleanup(func() { _ = l.Close(); <-done })

	_, port, err = net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	return port, func() int { mu.Lock(); defer mu.Unlock(); return n }
}

// A name may resolve to an allowed address when it is checked, and to another address when it is
// dialed.
func TestEgressChecksConnectedAddress(t *testing.T) {
	port, accepted := startCountingListener(t, "127.0.0.1")
	names := &fakeDNSServer{responses: []string{"127.0.0.2", "127.0.0.1"}}
	e := bootsrv.Egress{
		Hosts: []string{"configs.test"}, Resolver: names.newResolver(),
		Private: []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")},
	}

	addrs, err := e.Resolver.LookupHost(t.Context(), "configs.test")
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.2"}, addrs)

	_, err = e.DialContext(t.Context(), "tcp", net.JoinHostPort("configs.test", port))
	require.ErrorIs(t, err, lifecycle.Denied)
	require.ErrorContains(t, err, "127.0.0.1 is not an address of the public internet")
	require.Zero(t, accepted())

	e.Private = append(e.Private, netip.MustParsePrefix("127.0.0.1/32"))
	conn, err := e.DialContext(t.Context(), "tcp", net.JoinHostPort("configs.test", port))
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}

func TestEgressDialErrors(t *testing.T) {
	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	e := bootsrv.Egress{Hosts: []string{"127.0.0.1", "nowhere.test"}, Private: loopback, Resolver: &net.Resolver{
		PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, errors.New("no name server")
		},
	}}
	tests := map[string]lifecycle.Kind{
		"127.0.0.1":        lifecycle.Invalid,
		"127.0.0.3:1":      lifecycle.Denied,
		"0x7f000001:1":     lifecycle.Invalid,
		"127.0.0.1:1":      lifecycle.Unavailable,
		"nowhere.test:443": lifecycle.Unavailable,
	}
	for address, want := range tests {
		t.Run(address, func(t *testing.T) {
			_, err := e.DialContext(t.Context(), "tcp", address)
			require.Equal(t, want, lifecycle.KindOf(err), "%s: %v", address, err)
		})
	}

	t.Run("canceled context", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		_, err := e.DialContext(ctx, "tcp", "127.0.0.1:1")

		require.ErrorIs(t, err, lifecycle.Canceled)
	})
}

func FuzzEgressCheck(f *testing.F) {
	seeds := []string{
		"a.example.com", "0x7f.1", "::ffff:127.0.0.1", "[::1]", "127.0.0.1", "a.example.com.", "%00",
	}
	for _, host := range seeds {
		f.Add(host)
	}
	e := bootsrv.Egress{Hosts: []string{".example.com", "configs.test"}}

	f.Fuzz(func(t *testing.T, host string) {
		if e.CheckHostAllowed(host) != nil {
			return
		}

		for _, c := range []byte(host) {
			if c <= ' ' || c >= 0x7f || c == '/' || c == '@' || c == ':' || c == '%' || c == '#' || c == '?' {
				t.Errorf("%q was allowed", host)
			}
		}
		if net.ParseIP(host) != nil {
			t.Errorf("%q was allowed", host)
		}
	})
}
