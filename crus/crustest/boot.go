package crustest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// Boot checks an implementation of [crus.Boot]. It reboots exactly two of the nodes, so drain them
// first.
func Boot(tb lifecycle.TB, b crus.Boot, s Site) {
	tb.Helper()
	if s.BootID == nil {
		tb.Fatalf("cannot check which nodes reboot; set Site.BootID")
	}

	before := map[string]string{}
	for _, node := range s.Nodes {
		id, err := s.BootID(node)
		requireNoError(tb, "the boot ID of "+node, err)
		before[node] = id
	}

	began := time.Now()
	requestTwoReboots(tb, b, s)
	for _, node := range s.Nodes[:2] {
		err := lifecycle.Wait(tb.Context(), "a new boot of "+node, s.PollInterval, s.Timeout,
			func(context.Context) (bool, string, error) {
				id, err := s.BootID(node)
				if err != nil {
					return false, "", lifecycle.Unavailable.Errorf("%w", err)
				}
				return id != before[node], "its boot ID is unchanged", nil
			})
		requireNoError(tb, "a node that was requested", err)
	}

	// A node that is rebooted by mistake may be slower than the requested ones.
	requireNoError(tb, "watch the other nodes", clock.Sleep(tb.Context(), time.Since(began)))
	for _, node := range s.Nodes[2:] {
		id, err := s.BootID(node)
		requireNoError(tb, "the boot ID of "+node+", which was not requested", err)
		if id != before[node] {
			tb.Errorf("%s has rebooted, although it was not requested", node)
		}
	}
}

// requestTwoReboots reboots the first two nodes, and checks what the service reports about them.
func requestTwoReboots(tb lifecycle.TB, b crus.Boot, s Site) {
	tb.Helper()
	ctx := tb.Context()
	requireNoError(tb, "a template", b.CheckCanBoot(ctx, s.Template, s.Nodes))
	assertErrorKind(tb, "an unknown template", b.CheckCanBoot(ctx, "no-such-template", s.Nodes), lifecycle.NotFound)

	id := fmt.Sprintf("crustest-%d", time.Now().UnixNano())
	three := s.Nodes[:3]
	states := func(id string) (all []crus.BootState) {
		tb.Helper()
		statuses, err := b.Status(ctx, id, three)
		requireNoError(tb, "status", err)
		for _, status := range statuses {
			all = append(all, status.State)
		}
		return all
	}
	assertStates := func(what, id string, wanted ...crus.BootState) {
		tb.Helper()
		if got := states(id); !slices.Equal(got, wanted) {
			tb.Errorf("%s: want the states %q, got %q", what, wanted, got)
		}
	}

	requireNoError(tb, "cancel an unknown request", b.Cancel(ctx, id, three))
	assertErrorKind(tb, "reboot no nodes", b.Start(ctx, id, s.Template, nil), lifecycle.Invalid)
	assertStates("at first", id, crus.BootNone, crus.BootNone, crus.BootNone)

	requireNoError(tb, "start", b.Start(ctx, id, s.Template, three[:1]))
	requireNoError(tb, "start another node", b.Start(ctx, id, s.Template, three[1:2]))
	if got := states(id); slices.Contains(got[:2], crus.BootNone) {
		tb.Errorf("right after the start: want the request to be known, got %q", got)
	}

	requireNoError(tb, "the reboot",
		lifecycle.Wait(ctx, "the reboot", s.PollInterval, s.Timeout, func(context.Context) (bool, string, error) {
			return !slices.Contains(states(id), crus.BootRunning), "running", nil
		}))
	assertStates("after the reboot", id, crus.BootDone, crus.BootDone, crus.BootNone)
	assertStates("another request", id+"0", crus.BootNone, crus.BootNone, crus.BootNone)
	requireNoError(tb, "cancel after the end", b.Cancel(ctx, id, three))
	assertStates("cancel after the end", id, crus.BootDone, crus.BootDone, crus.BootNone)
}
