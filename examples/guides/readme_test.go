package guides

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func rebuildWorker(ctx context.Context, site *ncn.Site, name string) error {
	return ncn.Rebuild(ctx, site.Host(name), ncn.Worker, ncn.Image("ncn-images/k8s", "0.1.110"))
}

func rebootNodes(ctx context.Context, site *ncn.Site, hosts []string) error {
	jobs := job.New(site.Journal, ncn.Kind(site))
	policy := rollout.Policy{Canary: 1, MaxConcurrent: 2}
	return jobs.Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Policy: policy})
}

func TestRebuildSurvivesLostReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		cluster.LoseReply(fakes.PowerSet.On("ncn-w002")) // the BMC obeys, but its reply is lost
		require.NoError(t, rebuildWorker(t.Context(), cluster.Site(), "ncn-w002"))
	})
}

func TestRebootNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 5})
		require.NoError(t, rebootNodes(t.Context(), cluster.Site(), []string{"ncn-w001", "ncn-w002", "ncn-w003"}))
	})
}
