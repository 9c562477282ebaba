package netboot

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

var stormNodes = flag.Int(
	"storm.nodes",
	20,
	"nodes that ask at once in TestStorm; make -C internal/test bench uses 500",
)

// TestStorm sends each request from all nodes at once, over new connections, to a controller that
// has seen none of the orders. Each run has 31 steps, and waits in the middle one.
func TestStorm(t *testing.T) {
	probe, err := net.Listen("tcp", "127.1.0.1:0")
	if err != nil {
		t.Skip("the nodes need all of 127.0.0.0/8:", err)
	}
	require.NoError(t, probe.Close())

	owner := newSite(t, func(c *Config) { c.Journal = journal.NewDir(t.TempDir()) })
	listenAt(freeAddr(t))(&owner.cfg)
	server := owner.otherController()
	require.NoError(t, server.listener.listen(t.Context()))

	nodes := make([]*stormNode, *stormNodes)
	for i := range nodes {
		nodes[i] = startStormNode(t, owner, i)
	}

	forAll := func(do func(n *stormNode) error) time.Duration {
		var all sync.WaitGroup
		start := time.Now()
		for _, n := range nodes {
			all.Go(func() {
				if err := do(n); err != nil {
					t.Error(n.order.Node.Name, err)
				}
			})
		}
		all.Wait()
		return time.Since(start).Round(time.Millisecond)
	}
	ask := func(name, path, body string, want int) {
		url := server.cfg.Server.BaseURL + path
		took := forAll(func(n *stormNode) error { return n.ask(t.Context(), url, body, want) })
		t.Logf("netboot: %s: the last of %d nodes has its response after %v", name, len(nodes), took)
	}

	forAll(func(n *stormNode) error { return owner.Arm(<-n.run, n.order) })
	ask("ticket", "/boot/ipxe", "", http.StatusOK)
	ask("boot script", "/kickstart/debian.ipxe", "", http.StatusOK)
	ask("FAI's configuration", "/boot/fai/debian.tar", "", http.StatusOK)
	ask("first begin", "/boot/begin", rightMachine, http.StatusServiceUnavailable)

	forAll(func(n *stormNode) error { return owner.Admit(<-n.run, n.order) })
	ask("admitted begin", "/boot/begin", rightMachine, http.StatusOK)
	ask("done", "/boot/done", "hostkey "+hostKey, http.StatusOK)
}

type stormNode struct {
	order    ncn.InstallOrder
	run      chan context.Context // yields the context of the run's step
	identity string
}

// startStormNode starts a run that waits in its middle until the test ends.
func startStormNode(t *testing.T, s *site, i int) *stormNode {
	n := &stormNode{order: newOrder(fmt.Sprint("r", i)), run: make(chan context.Context)}
	n.order.Node = lifecycle.Node{Name: fmt.Sprint("n", i), Addr: fmt.Sprintf("127.1.%d.%d", i/250, i%250+1)}
	plan := singleStepPlan(n.order, func(ctx context.Context) error {
		for {
			select {
			case n.run <- ctx:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})

	// Pad the plan to the size of a real one, with steps at both ends.
	plan.Facts = []byte(`"` + strings.Repeat("f", 4000) + `"`)
	for k := range 30 {
		plan.Steps = slices.Insert(plan.Steps, k%2*len(plan.Steps), lifecycle.Step{
			ID: fmt.Sprint("step-", k), Summary: strings.Repeat("s", 80), Help: strings.Repeat("h", 200),
			Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil },
		})
	}

	var run sync.WaitGroup
	run.Go(func() {
		defer close(n.run)
		if err := engine.Run(t.Context(), plan, engine.WithJournal(s.cfg.Journal)); t.Context().Err() == nil {
			t.Error(err)
		}
	})
	t.Cleanup(run.Wait)
	return n
}

func (n *stormNode) ask(ctx context.Context, url, body string, want int) error {
	method := http.MethodGet
	if body != "" {
		method, body = http.MethodPost, n.identity+body
	}
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}

	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(n.order.Node.Addr)}}
	response, err := (&http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	reply, err := io.ReadAll(response.Body)
	if err != nil {
		return fmt.Errorf("%s: %w", url, err)
	}
	if response.StatusCode != want {
		return fmt.Errorf("%s: got %d %.80q, want %d", url, response.StatusCode, reply, want)
	}
	if n.identity == "" {
		n.identity = identityOf(string(reply))
	}
	return nil
}
