package crus_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

var spec = crus.Spec{StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
	UpgradeStepSize: 4, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"}

// newTestCluster returns compute nodes that are all to be upgraded.
func newTestCluster(tb fakes.TB, nodes int) (*fakes.Cluster, *computemodel.Admin) {
	cluster := fakes.NewCluster(tb, fakes.Layout{Compute: nodes})
	compute := fakeaccess.ClusterOf(cluster).ComputeAdmin()
	compute.CreateGroup("to-upgrade", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")
	compute.CreateBOSTemplate("cos-2.5", "to-upgrade")
	return cluster, compute
}

func newTestSession(cluster *fakes.Cluster) crus.Session {
	return crus.Session{Spec: spec, Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()}
}

func runSession(t *testing.T, cluster *fakes.Cluster, s crus.Session, opts ...lifecycle.Option) error {
	t.Helper()
	return crus.Run(t.Context(), withJournal(s, cluster.Journal()), opts...)
}

// requireFailed checks that an error of Run lists exactly these nodes.
func requireFailed(t *testing.T, err error, nodes ...string) {
	t.Helper()
	var listed *crus.NodesError
	require.ErrorAs(t, err, &listed)
	var names []string
	for _, h := range listed.Failed {
		names = append(names, h.Name)
	}
	require.ElementsMatch(t, nodes, names, "%v", err)
}

// requireUpgraded checks the promise of a session that has completed: each node runs the new image
// and gets jobs, or is in the failed group.
func requireUpgraded(t *testing.T, compute memcompute.Admin, failed ...string) {
	t.Helper()
	require.Equal(t, slices.Sorted(slices.Values(failed)), compute.GroupMembers("failed"))
	require.Empty(t, compute.GroupMembers("upgrading"))
	require.Empty(t, compute.KilledJobs())
	require.LessOrEqual(t, compute.PeakDrainedNodes(), spec.UpgradeStepSize)

	for _, node := range compute.Nodes() {
		if state, reason := compute.SlurmState(node); !slices.Contains(failed, node) {
			require.Equal(t, "cos-2.5", compute.LastBootedImage(node), node)
			require.Contains(t, []string{"IDLE", "ALLOCATED"}, state, "%s: %s", node, reason)
		}
	}
}

// requireDeferred checks that an error of Run defers exactly these nodes, and that none has failed.
func requireDeferred(t *testing.T, err error, nodes ...string) {
	t.Helper()
	require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), "%v", err)
	require.Equal(t, lifecycle.StateDeferred, lifecycle.StateOf(err))

	var listed *crus.NodesError
	require.ErrorAs(t, err, &listed)
	require.Empty(t, listed.Failed)
	var names []string
	for _, h := range listed.Deferred {
		names = append(names, h.Name)
	}
	require.ElementsMatch(t, nodes, names, "%v", err)
}

// previewSelection returns the nodes that a session would upgrade.
func previewSelection(ctx context.Context, s crus.Session) (crus.Selection, error) {
	preview, err := job.New(s.Journal, crus.Kind(s)).Preview(ctx, s.Spec)
	selection, _ := preview.Details.(crus.Selection)
	return selection, err
}

func withJournal(s crus.Session, j journal.Journal) crus.Session {
	s.Journal = j
	return s
}

// serverProcess serves sessions until it is killed.
type serverProcess struct {
	jobs *job.Service
	kill func()
}

func startServerProcess(ctx context.Context, cluster *fakes.Cluster, name string) serverProcess {
	controller := cluster.Journal().Process(name)
	ctx, cancel := context.WithCancel(ctx)
	jobs := job.New(controller, crus.Kind(newTestSession(cluster))).With(lifecycle.WithOwner(name))
	go func() { _ = jobs.Serve(ctx) }()
	return serverProcess{jobs, func() { controller.Kill(); cancel() }}
}
