package patching_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// fleet is a site whose databases are patched before its web servers.
type fleet struct {
	layout   fakes.Layout
	db, web  []string
	rebooted []string // the hosts that get a new kernel
}

var fleets = map[string]fleet{
	"standalone": {twoHosts, []string{"host2"}, []string{"host1"}, []string{"host2"}},
	"masters":    {threeMasters, []string{"master2", "master3"}, nil, []string{"master2"}},
	"mixed": {
		layout: fakes.Layout{Standalone: 2, Masters: 1, Workers: 3},
		db:     []string{"host2", "worker2"}, web: []string{"host1", "worker1"},
		rebooted: []string{"host2", "worker1"},
	},
}

// setUp returns the fleet's patch run, which silences each host until its run has ended.
func (fl fleet) setUp(t *testing.T, f *rig.Fixture) *patchRun {
	p := newPatchRun(f, slices.Concat(fl.web, fl.db)...)
	p.newKernel = fl.rebooted
	f.PollLessOften()

	nodes, err := f.Nodes(t.Context())
	require.NoError(t, err)
	for i, n := range nodes {
		switch {
		case slices.Contains(fl.db, n.Name):
			nodes[i].Group = "db"
		case slices.Contains(fl.web, n.Name):
			nodes[i].Group = "web"
		}
	}
	f.Site.Inventory = lifecycle.StaticInventory(nodes)
	f.Site.Groups = map[string]ncn.Group{"db": {}, "web": {After: []string{"db"}}}

	silence := ncn.Script{On: ncn.Controller, Run: "silence", Ended: "expire"}
	f.Site.Actions = append(f.Site.Actions, rig.AlwaysAction("silence", ncn.BeforeDisruption, silence))
	for _, name := range []string{"silence", "silence.ended"} {
		p.handle("action."+name, func(m *fakes.Machine, _ io.Writer) error {
			p.record(name, m.Name())
			return nil
		})
	}
	return p
}

// requireRepeatFinishes repeats the request in another process, and checks the result of both.
func (fl fleet) requireRepeatFinishes(t *testing.T, p *patchRun) {
	t.Helper()
	p.Site.Journal = p.Journal().Process("second")
	require.NoError(t, p.run())
	p.requireFinished(t, fl.rebooted...)

	// The scripts of a silence are idempotent, so a kill may repeat one.
	var want []string
	for _, host := range slices.Concat(fl.db, fl.web) {
		want = append(want, "silence "+host, "patch "+host, "silence.ended "+host)
	}
	require.Equal(t, want, slices.Compact(p.log))
}

// The owner dies at the beginning or the end of a step.
func TestKilledAtEachStep(t *testing.T) {
	for name, fl := range level.SampleNamed(t, fleets, "standalone", "mixed") {
		for at, wasKilled := int64(1), true; wasKilled; at += level.Size[int64](37, 7, 1) {
			wasKilled = false
			rig.Subtest(t, fmt.Sprintf("%s/event %d", name, at), fl.layout, func(t *testing.T, f *rig.Fixture) {
				p := fl.setUp(t, f)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				first := f.Journal().Process("first")
				f.Site.Journal = first
				var seen atomic.Int64
				kill := lifecycle.WithObserver(func(e lifecycle.Event) {
					isOfStep := e.Type == lifecycle.EventStep || e.Type == lifecycle.EventResult
					if isOfStep && seen.Add(1) == at {
						first.Kill()
						cancel()
					}
				})

				err := f.Jobs().With(kill).Run(ctx, p.spec, job.WithID(jobID))

				wasKilled = ctx.Err() != nil
				require.Equal(t, wasKilled, err != nil, err)
				fl.requireRepeatFinishes(t, p)
			})
		}
	}
}

// The owner dies before or after a call or a journal write, such as between an effect and its
// result.
func TestKilledAfterEachCommandAndWrite(t *testing.T) {
	for name, fl := range level.SampleNamed(t, fleets, "standalone", "mixed") {
		for at, wasKilled := 1, true; wasKilled; at += rig.KillStride() {
			wasKilled = false
			rig.Subtest(t, fmt.Sprintf("%s/point %d", name, at), fl.layout, func(t *testing.T, f *rig.Fixture) {
				p := fl.setUp(t, f)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				first := f.Journal().Process("first")
				f.Site.Journal = first
				injector := &rig.CrashInjector{At: at, OnKill: func() { first.Kill(); cancel() }}
				injector.InstallHooks(f.Cluster)

				_ = f.Jobs().Run(ctx, p.spec, job.WithID(jobID)) // the repeated call returns the result
				f.OnCall(nil, nil)
				f.Journal().OnAppend(nil)

				wasKilled = injector.Dead
				t.Log("killed", injector.Where)
				fl.requireRepeatFinishes(t, p)
			})
		}
	}
}
