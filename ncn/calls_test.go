package ncn_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file has the table of all calls. The files calls_*_test.go repeat, cancel and wrap each.

type verbFunc func(context.Context, ncn.Host, ...ncn.Option) error

// callRow is an operation, and the state of a node in which the operation has work to do.
type callRow struct {
	op       ncn.Op
	verb     verbFunc
	after    []ncn.Op // lead to that state
	nodes    []string
	setImage bool
}

func callTable() []callRow {
	var (
		workers = []string{"ncn-w002", "worker2"}
		all     = []string{"ncn-w002", "ncn-m002", "ncn-s002", "worker2", "master2"}
		// Without CSM, only the installer erases, so a rebuild cannot be called in parts.
		csmWorker = []string{"ncn-w002"}
		csmMaster = []string{"ncn-m002"}
		drained   = []ncn.Op{ncn.OpDrain}
		wiped     = []ncn.Op{ncn.OpDrain, ncn.OpWipe}
		installed = []ncn.Op{ncn.OpDrain, ncn.OpWipe, ncn.OpReboot}
		restored  = []ncn.Op{ncn.OpDrain, ncn.OpWipe, ncn.OpReboot, ncn.OpRestore, ncn.OpPostRebuild}
	)
	return []callRow{
		{op: ncn.OpRebuild, verb: ncn.Rebuild, nodes: all},
		{op: ncn.OpReboot, verb: ncn.Reboot, nodes: all},
		{op: ncn.OpReboot, verb: ncn.Reboot, nodes: csmWorker, after: wiped},
		{op: ncn.OpUpgrade, nodes: workers, setImage: true},
		{op: ncn.OpRollback, verb: ncn.Rollback, nodes: workers, after: []ncn.Op{ncn.OpUpgrade}},
		{op: ncn.OpMaintain, verb: ncn.Maintain, nodes: workers},
		{op: ncn.OpBackup, verb: ncn.Backup, nodes: workers},
		{op: ncn.OpRestore, verb: ncn.Restore, nodes: csmWorker, after: installed},
		{op: ncn.OpWipe, verb: ncn.Wipe, nodes: csmWorker, after: drained},
		{op: ncn.OpDrain, verb: ncn.Drain, nodes: workers},
		{op: ncn.OpUncordon, verb: ncn.Uncordon, nodes: workers, after: drained},
		{op: ncn.OpRelease, verb: ncn.Release, nodes: workers, after: drained},
		{op: ncn.OpDisarm, verb: ncn.Disarm, nodes: csmWorker, after: installed},
		{op: ncn.OpDisarm, verb: ncn.Disarm, nodes: []string{"worker2"}},
		{op: ncn.OpValidate, verb: ncn.Validate, nodes: workers},
		{op: ncn.OpPreRebuild, verb: ncn.PreRebuild, nodes: workers},
		{op: ncn.OpPostRebuild, verb: ncn.PostRebuild, nodes: csmWorker, after: installed},
		{op: ncn.OpPostRebuildKube, verb: ncn.PostRebuildKube, nodes: csmWorker, after: restored},
		{op: ncn.OpPrepareEtcd, verb: ncn.PrepareEtcd, nodes: csmMaster},
		{op: ncn.OpSetBootParameters, verb: ncn.SetBootParameters, nodes: csmWorker, setImage: true},
		{op: ncn.OpPostUpgrade, verb: ncn.PostUpgrade, nodes: []string{"ncn-s002", "master2"}},
		{op: ncn.OpPowerOn, verb: ncn.PowerOn, nodes: workers, after: []ncn.Op{ncn.OpDrain, ncn.OpPowerOff}},
		{op: ncn.OpPowerOff, verb: ncn.PowerOff, nodes: workers, after: drained},
		{op: ncn.OpPowerCycle, verb: ncn.PowerCycle, nodes: workers, after: drained},
	}
}

// callCase is a row of the table on one of its nodes.
type callCase struct {
	callRow
	node string
}

// forEachCall has a subtest for each row and node. The subtest may play its case many times.
func forEachCall(t *testing.T, test func(*testing.T, callCase)) {
	for _, row := range callTable() {
		for _, node := range row.nodes {
			t.Run(fmt.Sprintf("%s/%s", row.op, node), func(t *testing.T) { test(t, callCase{row, node}) })
		}
	}
}

func (c callCase) hasCSM() bool { return c.node != "worker2" && c.node != "master2" }

// play runs a test on a new cluster, whose node is ready for the call.
func (c callCase) play(t *testing.T, test func(*testing.T, *fakes.Cluster, *ncn.Site)) {
	synctest.Test(t, func(t *testing.T) {
		layout := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3}
		if c.hasCSM() {
			layout = fakes.Layout{Masters: 3, Workers: 3, Storage: 3}
		}
		cluster, table := fakes.NewCluster(t, layout), callTable()
		site := cluster.Site()
		site.Checks = []ncn.Check{{Name: "monitoring", Run: func(context.Context, ncn.Task) error { return nil }}}
		if c.op == ncn.OpRollback && !c.hasCSM() { // the first system does not name its image
			require.NoError(t, ncn.Rebuild(t.Context(), site.Host(c.node), ncn.AnyRole))
		}
		for _, op := range c.after {
			row := table[slices.IndexFunc(table, func(r callRow) bool { return r.op == op })]
			require.NoError(t, callCase{row, c.node}.call(t.Context(), site))
			if op == ncn.OpDrain {
				time.Sleep(10 * time.Minute) // until the node's volumes are detached
			}
		}
		test(t, cluster, site)
	})
}

// call calls the verb of the row.
func (c callCase) call(ctx context.Context, site *ncn.Site, opts ...ncn.Option) error {
	opts = append(slices.Clip(opts), ncn.AnyRole)
	switch {
	case c.setImage && c.hasCSM():
		opts = append(opts, withImage(nextImage))
	case c.setImage:
		opts = append(opts, ncn.Image("debian", "13"))
	}
	if c.op == ncn.OpUpgrade {
		return ncn.Upgrade(ctx, site, []string{c.node}, opts...)
	}
	return c.verb(ctx, site.Host(c.node), opts...)
}

func TestCallTableHasEveryOperation(t *testing.T) {
	for _, op := range ncn.Ops() {
		require.True(t, slices.ContainsFunc(callTable(), func(r callRow) bool { return r.op == op }), op)
	}
	forEachCall(t, func(t *testing.T, c callCase) {
		c.play(t, func(t *testing.T, _ *fakes.Cluster, site *ncn.Site) {
			require.NoError(t, c.call(t.Context(), site))
		})
	})
}
