package guides

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func rebuildWorker(ctx context.Context, site *ncn.Site, name, imageID string) error {
	return ncn.Rebuild(ctx, site.Host(name), ncn.Worker, ncn.Image("boot-images", imageID))
}

func rebootNodes(ctx context.Context, site *ncn.Site, hosts []string) error {
	jobs := job.New(site.Journal, ncn.Kind(site))
	policy := rollout.Policy{Canary: 1, MaxConcurrent: 2}
	return jobs.Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Policy: policy})
}

func resetGPUs(ctx context.Context, site *ncn.Site, host string, askMonitoring func(node string) error) error {
	site.Actions = append(site.Actions, ncn.Action{
		Name: "reset-gpus", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Script{Run: "nvidia-smi --gpu-reset"},
	})
	site.Checks = append(site.Checks, ncn.Check{
		Name: "no-alerts", Before: ncn.Return,
		Run: func(_ context.Context, t ncn.Task) error { return askMonitoring(t.Node.Name) },
	})
	spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{host}, Actions: []ncn.Use{{Name: "reset-gpus"}}}
	return job.New(site.Journal, ncn.Kind(site)).Run(ctx, spec)
}

func TestRebuildSurvivesLostReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		cluster.LoseReply(fakes.PowerSet.On("ncn-w002")) // the BMC obeys, but its reply is lost
		image, _ := fakes.CSM16.NextImages()
		require.NoError(t, rebuildWorker(t.Context(), cluster.Site(), "ncn-w002", image.Version))
	})
}

func TestRebootNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 5})
		require.NoError(t, rebootNodes(t.Context(), cluster.Site(), []string{"ncn-w001", "ncn-w002", "ncn-w003"}))
	})
}

func TestNodeWithResetGPUsReturnsOnlyWithoutAlerts(t *testing.T) {
	for _, alert := range []error{nil, errors.New("a GPU has fallen off the bus")} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
			resets := 0
			cluster.HandleCommand(
				"action.reset-gpus",
				func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
					resets++
					return nil
				},
			)

			err := resetGPUs(t.Context(), cluster.Site(), "ncn-w002", func(string) error { return alert })

			require.Equal(t, alert != nil, err != nil, "%v", err)
			require.Equal(t, 1, resets)
			node, _ := cluster.Kubernetes().Node("ncn-w002")
			require.Equal(t, alert != nil, node.Unschedulable)
		})
	}
}
