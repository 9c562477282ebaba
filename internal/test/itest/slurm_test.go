package itest_test

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/crustest"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/journal"
)

// TestUpgradeUnderSlurm upgrades 6 nodes, 3 at a time, while jobs run. One node never comes back;
// slurmctld is killed twice, and the process that runs the session ten times.
func TestUpgradeUnderSlurm(t *testing.T) {
	level.SkipUnlessFull(t, "waits for Slurm in real time")
	t.Parallel()

	began := time.Now()
	cluster := fakes.New(fakes.Layout{Compute: 6})
	compute := cluster.Compute()
	xnames := compute.Nodes()
	compute.CreateGroup("all", xnames...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")

	server := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer server.Close()
	groups := hsm.New(hsm.Config{URL: server.URL + "/apis/smd/hsm/v2", HTTP: server.Client()})
	names, err := groups.NodeNames(t.Context(), xnames)
	require.NoError(t, err)

	l := startSlurm(t, names, "BatchStartTimeout=1", "MessageTimeout=5")
	for i, x := range xnames {
		l.names[x] = names[i]
	}
	wlm := slurm.New(slurm.Config{Runner: l, Names: groups})
	crustest.WLM(t, wlm, crustest.Site{
		Nodes: xnames, PollInterval: 100 * time.Millisecond, Timeout: patience,
		StartJob: func(xname string) error { l.runJob(l.names[xname], pastTheDrain); return nil },
	})

	ctx, stop := context.WithTimeout(t.Context(), 12*time.Minute)
	defer stop()
	submitting, stopJobs := context.WithCancel(ctx)
	var load sync.WaitGroup
	load.Go(func() { l.keepSubmittingJobs(submitting) })
	l.waitUntil("jobs to run", func() bool { return l.countFinishedJobs() >= len(xnames) })
	finishedBefore := l.countFinishedJobs()

	broken := xnames[4]
	l.broken = names[4]
	session := crus.Session{
		ID: "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3", Groups: groups, Boot: l, WLM: wlm,
		PollInterval: 500 * time.Millisecond, ReadyTimeout: 40 * time.Second,
		Spec: crus.Spec{
			StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 3, MaxFailed: 6,
			UpgradeTemplateID: "cos", WorkloadManagerType: "slurm",
		},
	}
	var events strings.Builder
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(events.String())
		}
	})

	// Each of the first ten processes is killed a little later. The eleventh finishes the session.
	store := journal.NewMemory()
	for life := 1; ; life++ {
		controller := store.Process(fmt.Sprintf("life %d", life))
		living, kill := context.WithCancel(ctx)
		if life <= 10 {
			time.AfterFunc(time.Duration(700+life*470)*time.Millisecond, func() { controller.Kill(); kill() })
		}

		session.Journal = controller
		err = crus.Run(living, session, lifecycle.WithObserver(func(e lifecycle.Event) {
			fmt.Fprintf(&events, "%5.1fs life %d %s %s %s %s\n",
				time.Since(began).Seconds(), life, e.Type, e.Node, e.Step, e.Detail)
		}))
		kill()

		if life > 10 {
			break
		}
		if life%5 == 0 {
			l.restartController()
		}
	}

	stopJobs()
	load.Wait()

	require.Empty(t, l.killed, "jobs that a reboot ended")
	// Slurm itself drains a node that starts a job which the killed slurmctld has forgotten.
	const slurmsOwnReason = "Duplicate jobid"
	failure, ok := errors.AsType[*crus.NodesError](err)
	require.True(t, ok, "%v", err)
	require.Contains(t, compute.GroupMembers("failed"), broken)
	require.Len(t, compute.GroupMembers("failed"), len(failure.Failed))
	for _, h := range failure.Failed {
		if h.Name != broken {
			require.Contains(t, h.Message, slurmsOwnReason, h.Name)
		}
	}

	require.Empty(t, compute.GroupMembers("upgrading"))
	require.Equal(t, len(xnames), l.boots)
	finished := l.countFinishedJobs() - finishedBefore
	require.Positive(t, finished, "jobs ran during the upgrade")

	var nodes []crus.Node
	require.Eventually(t, func() bool {
		nodes, err = wlm.NodeStates(t.Context(),
			slices.DeleteFunc(slices.Clone(xnames), func(x string) bool { return x == broken }))
		return err == nil && !slices.ContainsFunc(nodes, func(n crus.Node) bool {
			return !n.AcceptsJobs() && n.Reason != slurmsOwnReason
		})
	}, patience, time.Second, "%+v", &nodes)
	t.Logf("%d jobs ended meanwhile; %v", finished, time.Since(began))
}

// keepSubmittingJobs submits five short jobs per second until ctx ends.
func (l *slurmLab) keepSubmittingJobs(ctx context.Context) {
	for n := 1; ctx.Err() == nil; n++ {
		_ = l.submitJob(ctx, forOneSecond) // slurmctld may be down

		// A job that ended while slurmctld was down counts as running until its node reconnects.
		if n%20 == 0 {
			_ = l.newCommand(ctx, "scontrol", "reconfigure").Run()
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// TestDrainTakesOneCall drains 500 of 10,000 nodes, and returns them to service.
func TestDrainTakesOneCall(t *testing.T) {
	t.Parallel()
	l := startSlurmctld(t, "NodeName=nid[000001-010000] NodeHostname=localhost NodeAddr=127.0.0.1 Port=[20001-30000] "+
		"CPUs=1 RealMemory=100 State=UNKNOWN\n")
	wlm := slurm.New(slurm.Config{Runner: l})
	var all []string
	for i := range 10_000 {
		all = append(all, fmt.Sprintf("nid%06d", i+1))
	}
	waitUntil(t, "slurmctld", func() bool {
		nodes, err := wlm.NodeStates(t.Context(), all)
		return err == nil && len(nodes) == len(all)
	})

	some := all[3000:3500]
	drained := func() (n int) {
		nodes, err := wlm.NodeStates(t.Context(), all)
		require.NoError(t, err)
		for _, node := range nodes {
			if node.Drained {
				require.Contains(t, some, node.Name)
				n++
			}
		}
		return n
	}

	l.calls.Store(0)
	began := time.Now()
	require.NoError(t, wlm.Drain(t.Context(), some, "test"))
	t.Logf("drained in %v", time.Since(began))
	require.EqualValues(t, 1, l.calls.Load())
	require.Equal(t, len(some), drained())

	require.NoError(t, wlm.Resume(t.Context(), some))
	require.Zero(t, drained())
}
