package bootsrv_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// stormConfig knows the nodes of a storm: each has an address, a ZTP script, an Ignition config and
// a kickstart file of its own.
func stormConfig(tb testing.TB) bootsrv.Config {
	tb.Helper()
	nodes := make([]bootsrv.Node, stormSize())
	for i := range nodes {
		nodes[i] = bootsrv.Node{
			Name: fmt.Sprintf("n%d", i), UID: fmt.Sprintf("uid-%d", i), Addrs: []netip.Addr{stormAddr(i)},
			Arch: "x86_64",
			Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh", "_ignition": "node.ign", "gateway": "10.0.0.254",
				"hostname_url": fmt.Sprintf("data:,n%d", i),
			},
		}
	}
	index, err := bootsrv.NewIndex(nodes)
	require.NoError(tb, err)
	return bootsrv.Config{
		Content: bootsrv.NewDir(writeContentTree(tb, headFiles())), Nodes: index, Ignition: jsonCompiler{},
		Proxies: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}, // so that one machine can be all nodes
	}
}

// stormSize returns the number of nodes that boot at once.
func stormSize() int { return level.Size(200, 200, 5000) }

func stormAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 9, byte(i >> 8), byte(i)}) }

// stormTargets are what one node asks for, and something that must be in the response.
func stormTargets(i int) [][2]string {
	return [][2]string{
		{"/kickstart/node.cfg", fmt.Sprintf("--hostname=n%d ", i)},
		{"/ztp/script", "CUMULUS-AUTOPROVISIONING"},
		{"/ignition/bin", "ELF x86_64"},
		{fmt.Sprintf("/ignition/uid-%d", i), fmt.Sprintf(`"data:,n%d"`, i)},
		{"/install/client/download/rpm/tool.rpm", "rpm of tool"},
	}
}

// stormNode simulates a booting node. Like Ignition, it retries a 5xx after 200 ms, doubling up to
// 5 s, and gives up at any other refusal.
type stormNode struct {
	number int
	dial   func() (net.Conn, error)
	conn   net.Conn
	read   *bufio.Reader
	tries  int
}

func (n *stormNode) fetchBootFiles() error {
	defer n.closeConn()
	for _, t := range stormTargets(n.number) {
		pause := 200 * time.Millisecond
		for {
			n.tries++
			status, body, err := n.get(t[0])
			if err != nil {
				return fmt.Errorf("node %d: %s: %w", n.number, t[0], err)
			}
			if status == http.StatusOK {
				if !anyPrefixContains(body, t[1]) {
					return fmt.Errorf("node %d: %s: got %q", n.number, t[0], body)
				}
				break
			}
			if status < 500 {
				return fmt.Errorf("node %d: %s: Ignition stops at %d: %s", n.number, t[0], status, body)
			}
			time.Sleep(pause)
			pause = min(2*pause, 5*time.Second)
		}
	}
	return nil
}

func anyPrefixContains(body []byte, want string) bool {
	for i := 0; i+len(want) <= len(body); i++ {
		if string(body[i:i+len(want)]) == want {
			return true
		}
	}
	return false
}

func (n *stormNode) closeConn() {
	if n.conn != nil {
		_ = n.conn.Close()
		n.conn = nil
	}
}

func (n *stormNode) get(target string) (status int, body []byte, err error) {
	if n.conn == nil {
		if n.conn, err = n.dial(); err != nil {
			return 0, nil, err
		}
		n.read = bufio.NewReaderSize(n.conn, 1024)
	}
	_, err = fmt.Fprintf(n.conn, "GET %s HTTP/1.1\r\nHost: head1\r\nX-Forwarded-For: %s\r\n\r\n", target,
		stormAddr(n.number))
	if err != nil {
		return 0, nil, err
	}
	resp, err := http.ReadResponse(n.read, nil)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	if resp.Close {
		n.closeConn()
	}
	return resp.StatusCode, body, err
}

// runBootStorm boots all nodes, which start at random moments of the given time, and returns how
// often they asked.
func runBootStorm(tb testing.TB, dial func() (net.Conn, error), spread time.Duration) (tries int64) {
	tb.Helper()
	errs := make([]error, stormSize())
	var asked atomic.Int64
	var all sync.WaitGroup
	for i := range stormSize() {
		all.Go(func() {
			time.Sleep(rand.N(spread))
			n := &stormNode{number: i, dial: dial}
			errs[i] = n.fetchBootFiles()
			asked.Add(int64(n.tries))
		})
	}
	all.Wait()
	require.NoError(tb, errors.Join(errs...))
	return asked.Load()
}

// TestStorm boots 5,000 nodes over loopback, which start within one second and send five requests
// each. No node is told to retry. The duration is logged, but not asserted.
func TestStorm(t *testing.T) {
	level.SkipIfQuick(t, "boots thousands of nodes")

	cfg := stormConfig(t)
	cfg.Limits.Concurrent, cfg.Limits.Transfers = stormSize(), stormSize()
	l := startLiveServer(t, cfg)
	began := time.Now()
	tries := runBootStorm(t, func() (net.Conn, error) {
		conn, err := net.Dial("tcp", l.addr)
		if err == nil {
			err = conn.SetDeadline(began.Add(2 * time.Minute))
		}
		return conn, err
	}, time.Second)
	require.EqualValues(t, 5*stormSize(), tries)
	t.Logf("%d nodes booted within %v", stormSize(), time.Since(began).Round(time.Millisecond))
}

// slowGate delays each request, so that slots stay occupied.
type slowGate struct {
	takes     time.Duration
	now, most atomic.Int64
}

func (g *slowGate) Admit(context.Context, *bootsrv.Node, netip.Addr, string) (string, error) {
	now := g.now.Add(1)
	defer g.now.Add(-1)
	for most := g.most.Load(); now > most && !g.most.CompareAndSwap(most, now); most = g.most.Load() {
	}
	time.Sleep(g.takes)
	return "", nil
}

// TestStormCapped boots the same nodes with only 64 slots. Most must retry repeatedly, and all boot
// in the end.
func TestStormCapped(t *testing.T) {
	level.SkipIfQuick(t, "boots thousands of nodes")

	synctest.Test(t, func(t *testing.T) {
		gate := &slowGate{takes: 20 * time.Millisecond}
		cfg := stormConfig(t)
		cfg.Gate, cfg.Limits.Concurrent = gate, 64
		cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/32")}
		s := bootsrv.New(cfg)
		l := &proxyPipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
		h := s.HTTPServer("")
		ended := make(chan error, 1)
		go func() { ended <- h.Serve(l) }()
		defer func() {
			require.NoError(t, h.Close())
			require.ErrorIs(t, <-ended, http.ErrServerClosed)
			require.NoError(t, s.Close(t.Context()))
		}()
		began := time.Now()
		tries := runBootStorm(t, l.dial, time.Duration(stormSize())*100*time.Microsecond)
		t.Logf("%d nodes booted within %v, with %d requests", stormSize(), time.Since(began), tries)
		require.EqualValues(t, 64, gate.most.Load())
		require.Greater(t, tries, int64(5*stormSize()), "nobody was told to come back: the test tests nothing")
		require.Less(t, time.Since(began), 10*time.Minute)
	})
}

// proxyPipeListener is a listener in memory, whose connections come from a trusted proxy.
type proxyPipeListener struct {
	conns chan net.Conn
	once  sync.Once
	done  chan struct{}
}

func (p *proxyPipeListener) dial() (net.Conn, error) {
	here, there := net.Pipe()
	select {
	case p.conns <- proxiedConn{there}:
		return here, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *proxyPipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *proxyPipeListener) Close() error {
	p.once.Do(func() { close(p.done) })
	return nil
}

func (p *proxyPipeListener) Addr() net.Addr { return &net.TCPAddr{} }

type proxiedConn struct{ net.Conn }

func (proxiedConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1000} }
