package bootsrv_test

import (
	"bufio"
	"bytes"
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

// stormConfig returns the configuration for a boot storm. Each node has its own address, Ignition
// config and kickstart file.
func stormConfig(tb testing.TB) bootsrv.Config {
	tb.Helper()
	nodes := make([]bootsrv.Node, stormSize())
	for i := range nodes {
		nodes[i] = bootsrv.Node{
			Name: fmt.Sprintf("n%d", i), UID: fmt.Sprintf("uid-%d", i), Addrs: []netip.Addr{stormAddr(i)},
			Arch: "x86_64",
			Attributes: map[string]string{
				"_boot_config": "ztp:ztp.sh",
				"_ignition":    "node.ign",
				"gateway":      "10.0.0.254",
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

// stormRequest is a path, and text that its response must contain.
type stormRequest struct{ path, want string }

// stormRequests returns the requests that node i sends while it boots.
func stormRequests(i int) []stormRequest {
	return []stormRequest{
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
	for _, req := range stormRequests(n.number) {
		if err := n.fetchWithRetry(req); err != nil {
			return fmt.Errorf("node %d: %s: %w", n.number, req.path, err)
		}
	}
	return nil
}

func (n *stormNode) fetchWithRetry(req stormRequest) error {
	for pause := 200 * time.Millisecond; ; pause = min(2*pause, 5*time.Second) {
		n.tries++
		status, body, err := n.get(req.path)

		switch {
		case err != nil:
			return err
		case status >= 500:
			time.Sleep(pause)
		case status != http.StatusOK:
			return fmt.Errorf("Ignition stops at %d: %s", status, body)
		case !bytes.Contains(body, []byte(req.want)):
			return fmt.Errorf("got %q", body)
		default:
			return nil
		}
	}
}

func (n *stormNode) closeConn() {
	if n.conn != nil {
		_ = n.conn.Close()
		n.conn = nil
	}
}

func (n *stormNode) get(target string) (status int, body []byte, err error) {
	if n.conn == nil {
		n.conn, err = n.dial()
		if err != nil {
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

// runBootStorm boots all nodes at random times within spread, and returns the number of requests.
func runBootStorm(tb testing.TB, dial func() (net.Conn, error), spread time.Duration) (tries int64) {
	tb.Helper()
	errs := make([]error, stormSize())
	var requested atomic.Int64
	var wg sync.WaitGroup
	for i := range stormSize() {
		wg.Go(func() {
			time.Sleep(rand.N(spread))
			n := &stormNode{number: i, dial: dial}
			errs[i] = n.fetchBootFiles()
			requested.Add(int64(n.tries))
		})
	}
	wg.Wait()

	require.NoError(tb, errors.Join(errs...))
	return requested.Load()
}

// TestStorm boots up to 5,000 nodes over loopback. They start within one second, and send five
// requests each. No node is told to retry. The duration is logged, but not asserted.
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
	delay          time.Duration
	inFlight, peak atomic.Int64
}

func (g *slowGate) Admit(context.Context, *bootsrv.Node, netip.Addr, string) (string, error) {
	inFlight := g.inFlight.Add(1)
	defer g.inFlight.Add(-1)
	for {
		peak := g.peak.Load()
		if inFlight <= peak || g.peak.CompareAndSwap(peak, inFlight) {
			break
		}
	}

	time.Sleep(g.delay)
	return "", nil
}

// TestStormCapped boots the same nodes with only 64 slots. Most must retry repeatedly, and all boot
// in the end.
func TestStormCapped(t *testing.T) {
	level.SkipIfQuick(t, "boots thousands of nodes")

	synctest.Test(t, func(t *testing.T) {
		gate := &slowGate{delay: 20 * time.Millisecond}
		cfg := stormConfig(t)
		cfg.Gate = gate
		cfg.Limits.Concurrent = 64
		cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/32")}
		l := serveOnPipes(t, newTestServer(t, cfg).HTTPServer(""))
		dialAsProxy := func() (net.Conn, error) { return l.dialFrom("192.0.2.1:1000"), nil }

		began := time.Now()
		tries := runBootStorm(t, dialAsProxy, time.Duration(stormSize())*100*time.Microsecond)

		t.Logf("%d nodes booted within %v, with %d requests", stormSize(), time.Since(began), tries)
		require.EqualValues(t, 64, gate.peak.Load())
		require.Greater(t, tries, int64(5*stormSize()), "no node had to retry, so the limit was not tested")
		require.Less(t, time.Since(began), 10*time.Minute)
	})
}
