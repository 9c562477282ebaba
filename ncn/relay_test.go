package ncn

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/test/stub"
)

// Each case draws a conclusion from a silent node, which it must not draw from a broken relay.
func TestBrokenRelayIsNoEvidenceThatANodeIsDown(t *testing.T) {
	conclusions := map[string]func(context.Context, *fixture) bool{
		"the node is unreachable": func(ctx context.Context, f *fixture) bool {
			return prober{site: f.site, node: f.facts.Node}.probe(ctx).state().isUnreachable()
		},
		"only the BMC can tell": func(ctx context.Context, f *fixture) bool {
			return prober{site: f.site, node: f.facts.Node}.probe(ctx).hasNoReply()
		},
		"taking the node out costs nothing": func(ctx context.Context, f *fixture) bool {
			return f.site.readNodeHealth(ctx, f.facts.Node) == nodeDown
		},
		"the machine is gone with its Node": func(ctx context.Context, f *fixture) bool {
			return f.site.isDeleted(ctx, f.facts.Node)
		},
		"consent for a dead node is recorded": func(ctx context.Context, f *fixture) bool {
			b := batch{site: f.site, spec: f.spec, members: []batchMember{{Host: "w1", Role: Worker}}}
			return b.recordUnreachableNodes(ctx) == nil
		},
		"the checks run as for a broken node": func(ctx context.Context, f *fixture) bool {
			p := newPlanner(f.site, f.spec)
			p.facts.Node = f.facts.Node
			return p.probeNode(ctx) == nil
		},
		"the running image is unknown": func(ctx context.Context, f *fixture) bool {
			return batch{site: f.site, spec: f.spec}.readImageChange(ctx, f.facts.Node).err == nil
		},
		"the pool has lost a host": func(ctx context.Context, f *fixture) bool {
			pool := batch{site: f.site, members: []batchMember{{Host: "w1", Role: Standalone}}}.newPoolProber()
			return len(pool.probe(ctx, pool.hosts)) == 0 && !pool.isReachable["w1"]
		},
		"the shutdown has begun": func(ctx context.Context, f *fixture) bool {
			var rr reinstallRunbooks
			rr.node.machine = f.site.newMachine(f.facts.Node)
			return rr.isShuttingDown((&stub.Run{Began: []string{stepid.PowerOff}}).Context(ctx))
		},
	}
	failures := map[string]struct {
		err    error
		isDown bool
	}{
		"the node is silent":    {lifecycle.Unavailable.Errorf("no route"), true},
		"the relay is down":     {lifecycle.Unavailable.Errorf("%w", lifecycle.ErrRelayFailed), false},
		"the relay times out":   {lifecycle.Timeout.Errorf("%w", lifecycle.ErrRelayFailed), false},
		"the relay drops input": {lifecycle.Unknown.Errorf("%w", lifecycle.ErrRelayFailed), false},
	}
	for conclusion, isDrawn := range conclusions {
		for failure, tt := range failures {
			t.Run(conclusion+"/"+failure, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newFixture(with{consenting(Consent{Unreachable: true})})
					f.nodeErr = tt.err

					require.Equal(t, tt.isDown, isDrawn(t.Context(), f))
				})
			})
		}
	}
}

func TestOnlyListedOperationsWorkThroughTheKubelet(t *testing.T) {
	site := (&Site{Exec: kubeletRunner{}}).bind()
	var allowed []Op

	for _, op := range append(Ops(), "invented-later") {
		if site.checkRunnerFitsOp(t.Context(), op, lifecycle.Node{Name: "w1", Role: Worker}) == nil {
			allowed = append(allowed, op)
		}
	}

	require.ElementsMatch(t, []Op{OpReboot, OpMaintain, OpDrain, OpUncordon, OpUnlock, OpDisarm, OpValidate}, allowed)
}

type kubeletRunner struct{ stub.Runner }

func (kubeletRunner) JumpHostBootIDs(context.Context) []string {
	return []string{lifecycle.ThroughKubelet}
}
