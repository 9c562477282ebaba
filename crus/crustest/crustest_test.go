package crustest_test

import (
	"context"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/crustest"
	"github.com/ncnkit/lifecycle/fakes"
)

// verdict records whether a suite has failed.
type verdict struct {
	*testing.T
	hasFailed bool
}

func (v *verdict) Errorf(string, ...any) { v.hasFailed = true }
func (v *verdict) Fatalf(string, ...any) { v.hasFailed = true; runtime.Goexit() }

// rejects reports whether a suite fails. It runs in its own goroutine, which Fatalf ends.
func rejects(t *testing.T, run func(lifecycle.TB)) bool {
	result := &verdict{T: t}
	var suite sync.WaitGroup
	suite.Go(func() { run(result) })
	suite.Wait()
	return result.hasFailed
}

func newSite(t *testing.T) (*fakes.Cluster, crustest.Site) {
	cluster := fakes.NewCluster(t, fakes.Layout{Compute: 4})
	compute := cluster.Compute()
	compute.CreateGroup("all", compute.Nodes()...)
	compute.CreateBOSTemplate("cos", "all")
	return cluster, crustest.Site{
		Nodes: compute.Nodes(), Template: "cos", PollInterval: time.Second, Timeout: time.Hour,
		BootID:   func(node string) (string, error) { return strconv.Itoa(compute.BootCount(node)), nil },
		StartJob: func(node string) error { compute.RunJobs(node, time.Minute); return nil },
	}
}

// fixedBoot reports each request as done, but always reboots the same nodes.
type fixedBoot struct {
	crus.Boot
	reboots []string
	states  map[string]crus.BootState
}

func (b fixedBoot) Start(ctx context.Context, id, template string, nodes []string) error {
	if len(nodes) == 0 {
		return lifecycle.Invalid
	}

	b.states[id+nodes[0]] = crus.BootDone
	if len(b.states) > 1 || len(b.reboots) == 0 {
		return nil
	}
	return b.Boot.Start(ctx, "fixed", template, b.reboots)
}

func (b fixedBoot) Status(_ context.Context, id string, nodes []string) (all []crus.BootStatus, _ error) {
	for _, node := range nodes {
		all = append(all, crus.BootStatus{State: b.states[id+node]})
	}
	return all, nil
}

func TestBootSuiteComparesTheNodesThatHaveRebooted(t *testing.T) {
	tests := map[string]struct {
		rebooted     int
		wantRejected bool
	}{
		"nothing":      {rebooted: 0, wantRejected: true},
		"too few":      {rebooted: 1, wantRejected: true},
		"as requested": {rebooted: 2, wantRejected: false},
		"everything":   {rebooted: 4, wantRejected: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, site := newSite(t)
				require.NoError(t, cluster.Slurm().Drain(t.Context(), site.Nodes, "test"))
				boot := fixedBoot{cluster.BOS(), site.Nodes[:tt.rebooted], map[string]crus.BootState{}}

				isRejected := rejects(t, func(tb lifecycle.TB) { crustest.Boot(tb, boot, site) })

				require.Equal(t, tt.wantRejected, isRejected)
			})
		})
	}
}

// misreportingWLM applies change to the state of each busy node.
type misreportingWLM struct {
	crus.WLM
	change func(*crus.Node)
}

func (w misreportingWLM) NodeStates(ctx context.Context, names []string) ([]crus.Node, error) {
	nodes, err := w.WLM.NodeStates(ctx, names)
	for i := range nodes {
		if nodes[i].Busy {
			w.change(&nodes[i])
		}
	}
	return nodes, err
}

func TestWLMSuiteRejectsBusyNodesThatAreReportedAsIdle(t *testing.T) {
	tests := map[string]func(*crus.Node){
		"always":        func(n *crus.Node) { n.Busy, n.Idle = false, true },
		"busy and idle": func(n *crus.Node) { n.Idle = true },
		"once drained":  func(n *crus.Node) { n.Busy, n.Idle = !n.Drained, n.Drained },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, site := newSite(t)
				wlm := misreportingWLM{cluster.Slurm(), change}

				require.True(t, rejects(t, func(tb lifecycle.TB) { crustest.WLM(tb, wlm, site) }))
			})
		})
	}
}

func TestSuitesDoNotPassWithoutTheirEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, site := newSite(t)
		site.BootID = nil
		site.StartJob = nil

		require.True(t, rejects(t, func(tb lifecycle.TB) { crustest.WLM(tb, cluster.Slurm(), site) }))
		require.True(t, rejects(t, func(tb lifecycle.TB) { crustest.Boot(tb, cluster.BOS(), site) }))
	})
}
