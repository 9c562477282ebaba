package calls_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func runOnPlainCluster(t *testing.T, test func(*testing.T, *fakes.Cluster, *ncn.Site)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 4})
		test(t, cluster, cluster.Site())
	})
}

// retryWhileTemporary is the loop of the embedding guide. It fails the test if the loop does not
// end.
func retryWhileTemporary(t *testing.T, call func() error) (calls int, err error) {
	t.Helper()
	for calls = 1; calls <= 5; calls++ {
		if err = call(); !lifecycle.KindOf(err).Temporary() {
			return calls, err
		}
	}
	t.Fatalf("the retries do not end: %v", err)
	return calls, err
}

func TestRetryOfATemporaryErrorRebootsOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		opts  []ncn.Option
		calls int
	}{
		"without an ID": {nil, 1},
		"with a report": {[]ncn.Option{ncn.WithReport(func(*ncn.Report) {})}, 1},
		"with an ID":    {[]ncn.Option{ncn.WithID("ticket")}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			runOnPlainCluster(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
				site.Checks = []ncn.Check{{
					Name: "fans", Run: func(context.Context, ncn.Task) error { return errors.New("a fan has failed") },
				}}
				boots := map[string]bool{}

				calls, err := retryWhileTemporary(t, func() error {
					defer func() { boots[cluster.Machine("worker1").BootID()] = true }()
					return ncn.Reboot(t.Context(), site.Host("worker1"), tt.opts...)
				})

				require.ErrorIs(t, err, lifecycle.Incomplete)
				require.Len(t, boots, 1)
				require.Equal(t, tt.calls, calls)
			})
		})
	}
}

// The BMC drops the power-on after the wipe, and the run disarms the node. Only a rebuild repairs
// that.
func TestRepeatedRebootAfterAWipeInstallsTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3})
		ctx, host := t.Context(), cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Drain(ctx, host))
		require.NoError(t, ncn.Wipe(ctx, host, ncn.Worker))
		cluster.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.PowerSet && call.Detail == string(power.ActionOn) {
				return lifecycle.Unavailable.Errorf("the BMC is unreachable")
			}
			return nil
		}, nil)

		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(ncn.Reboot(ctx, host, ncn.WithID("ticket"))))
		cluster.OnCall(nil, nil)
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(ncn.Reboot(ctx, host, ncn.WithID("ticket"))))

		require.NoError(t, ncn.Rebuild(ctx, host, ncn.Worker))
		require.Equal(t, 2, cluster.Machine("ncn-w001").Generation())
	})
}

func TestErrorThatAsksForConsentIsNotTemporary(t *testing.T) {
	runOnPlainCluster(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cluster.Machine("worker1").Crash()
		time.Sleep(10 * time.Minute)

		for _, opts := range [][]ncn.Option{{ncn.Worker}, {ncn.Worker, ncn.WithID("ticket")}} {
			err := ncn.Rebuild(t.Context(), site.Host("worker1"), opts...)
			require.ErrorAs(t, err, new(*ncn.ConsentError))
			require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err))
		}
	})
}

func TestMonthlyRebuildDoesNotTakeCreditForLastMonth(t *testing.T) {
	runOnPlainCluster(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		ctx, jobs := t.Context(), job.New(site.Journal, ncn.Kind(site))
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1", "worker2"}}
		pod := cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: "worker2"})
		require.ErrorIs(t, jobs.Run(ctx, spec, job.WithID("january")), lifecycle.Deferred)
		cluster.Kubernetes().RemovePod(pod.Ref())
		time.Sleep(30 * 24 * time.Hour)

		require.Equal(t, lifecycle.Conflict, lifecycle.KindOf(jobs.Run(ctx, spec)))
		require.Equal(t, 1, cluster.Machine("worker2").Generation())

		require.NoError(t, jobs.Cancel(ctx, "january", "too old"))
		require.NoError(t, jobs.Run(ctx, spec))
		require.Equal(t, 3, cluster.Machine("worker1").Generation())
	})
}
