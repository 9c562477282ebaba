package kubenode_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

func (w *world) newReturn() kubenode.Return {
	return kubenode.Return{
		Node: w.Node, Reinstalls: w.RemovesNode,
		NeedsProof: func(ctx context.Context) bool { return step.Succeeded(ctx, "power-off") },
		IsDrain:    func(_ context.Context, run string) bool { return run == "drain" },
	}
}

func TestProvenNodeLosesOnlyTheCordonOfItsPlan(t *testing.T) {
	own := cordonedBy(stub.RunID)
	runRows(t, func(w *world) lifecycle.Step { return w.newReturn().ProvenStep() }, after("power-off"), []row{
		{"the run's cordon", own, passes, ""},
		{"a cordon that the plan takes over", all(cordonedBy("ended"), takesOver("ended")), passes, ""},
		{"a cordon of another run", all(cordonedBy("other"), takesOver("ended")), refused, "cordoned"},
		{"a cordon of a drain", cordonedBy("drain"), passes, "cordoned warned"},
		{"a cordon of a person", cordonedByHand, passes, "cordoned warned"},
		{"the uncordon fails", all(own, fault(fakes.KubePatchNode, 0)), stub.Fault, "cordoned"},
		{"no Node", missing, lifecycle.NotFound, "missing"},
	})
}

func TestChangedNodeStaysCordonedAfterAnEarlyEnd(t *testing.T) {
	final := func(w *world) lifecycle.Step { return w.newReturn().FinalStep() }
	own := cordonedBy(stub.RunID)
	runRows(t, final, nil, []row{
		{"only drained", own, passes, ""},
		{"the uncordon fails", all(own, fault(fakes.KubePatchNode, 0)), stub.Fault, "cordoned"},
		{"changed by an earlier run", all(cordonedBy("ended"), takesOver("ended")), passes, "cordoned warned"},
		{"changed", all(own, after("power-off")), passes, "cordoned warned"},
		{"returned", after("power-off", "uncordon"), passes, ""},
		{"the removal has not begun", all(removesNode, after("power-off"), missing), passes, "missing warned"},
	})
	awaitsJoin := func(does bool) change {
		return func(w *world) { w.Node.AwaitsJoin = func(context.Context) bool { return does } }
	}
	runRows(t, final, all(removesNode, after("power-off"), failed("remove", lifecycle.Unknown)), []row{
		{"the old Node is cordoned", own, passes, "cordoned warned"},
		{"the old Node is uncordoned", nil, lifecycle.Timeout, ""},
		{"a new Node", all(replaced, awaitsJoin(true)), passes, "cordoned labeled warned"},
		{"a new Node lacks only its labels", all(replaced, own), passes, "cordoned labeled warned"},
		{"a new Node is not ready", all(replaced, notReady), passes, "cordoned labeled warned"},
		{"a new Node has rejoined", all(replaced, own, after("rejoin")), passes, "cordoned warned"},
		{"no Node can come", all(missing, awaitsJoin(true)), passes, "missing warned"},
		{"a Node may come", all(missing, awaitsJoin(false)), lifecycle.Timeout, "missing"},
	})
}

func TestEarlyEndWaitsToCordonANodeThatMayBeBooting(t *testing.T) {
	on := after("power-on")
	for name, tt := range map[string]struct {
		change change
		waits  bool
	}{
		"never turned on":              {nil, false},
		"turned on":                    {all(on, bmcReportsOff(false)), true},
		"perhaps turned on":            {failed("power-on", lifecycle.Unknown), true},
		"the power-on was refused":     {failed("power-on", refused), true},
		"rebooted":                     {after("reboot"), true},
		"off again":                    {all(on, bmcReportsOff(true)), false},
		"the boot has timed out":       {all(on, failed("boot", lifecycle.Timeout)), false},
		"the join has failed":          {all(on, failed("join", lifecycle.Internal)), false},
		"the join may still run":       {all(on, failed("join", lifecycle.Unknown)), true},
		"the join lost its connection": {all(on, failed("join", lifecycle.Unavailable)), true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, began := newWorld(t), time.Now()
				w.Node.JoinSteps = []string{"join"}
				all(removesNode, missing, after("power-off", "remove"), tt.change)(w)
				require.ErrorIs(t, w.newReturn().FinalStep().Do(w.run.Context(t.Context())), lifecycle.Timeout)
				require.Equal(t, tt.waits, time.Since(began) >= step.BootTimeout)
			})
		})
	}
}
