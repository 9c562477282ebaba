package calls_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func kubeadmCluster() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 3, Workers: 4} }

// retryWhileTemporary is the retry loop from the embedding guide. It fails the test if the loop
// does not end.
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
	tests := map[string]struct {
		opts  []ncn.Option
		calls int
	}{
		"without an ID": {calls: 1},
		"with a report": {opts: []ncn.Option{ncn.WithReport(func(*ncn.Report) {})}, calls: 1},
		"with an ID":    {opts: []ncn.Option{ncn.WithID("ticket")}, calls: 4},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, kubeadmCluster(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Checks = []ncn.Check{{
				Name: "fans", Run: func(context.Context, ncn.Task) error { return errors.New("a fan has failed") },
			}}
			boots := map[string]bool{}

			calls, err := retryWhileTemporary(t, func() error {
				defer func() { boots[f.Machine("worker1").BootID()] = true }()
				return ncn.Reboot(t.Context(), f.Site.Host("worker1"), tt.opts...)
			})

			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.Len(t, boots, 1)
			require.Equal(t, tt.calls, calls)
		})
	}
}

// The BMC drops the power-on after the wipe, and the run disarms the node. Only a rebuild repairs
// that.
func TestRepeatedRebootAfterAWipeInstallsTheNode(t *testing.T) {
	rig.Run(t, fakes.Layout{Masters: 3, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		ctx := t.Context()
		host := f.Site.Host("ncn-w001")
		require.NoError(t, ncn.Drain(ctx, host))
		require.NoError(t, ncn.Wipe(ctx, host, ncn.Worker))
		f.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.PowerSet && call.Detail == string(power.ActionOn) {
				return lifecycle.Unavailable.Errorf("the BMC is unreachable")
			}
			return nil
		}, nil)

		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(ncn.Reboot(ctx, host, ncn.WithID("ticket"))))
		f.OnCall(nil, nil)
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(ncn.Reboot(ctx, host, ncn.WithID("ticket"))))

		require.NoError(t, ncn.Rebuild(ctx, host, ncn.Worker))
		require.Equal(t, rig.ReinstalledOnce, f.Machine("ncn-w001").Generation())
	})
}

func TestErrorThatAsksForConsentIsNotTemporary(t *testing.T) {
	rig.Run(t, kubeadmCluster(), func(t *testing.T, f *rig.Fixture) {
		f.Machine("worker1").Crash()
		time.Sleep(10 * time.Minute) // until Kubernetes has noticed

		for _, opts := range [][]ncn.Option{{ncn.Worker}, {ncn.Worker, ncn.WithID("ticket")}} {
			err := ncn.Rebuild(t.Context(), f.Site.Host("worker1"), opts...)
			require.ErrorAs(t, err, new(*ncn.ConsentError))
			require.Equal(t, lifecycle.Precondition, lifecycle.KindOf(err))
		}
	})
}

func TestMonthlyRebuildDoesNotTakeCreditForLastMonth(t *testing.T) {
	rig.Run(t, kubeadmCluster(), func(t *testing.T, f *rig.Fixture) {
		ctx := t.Context()
		jobs := f.Jobs()
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1", "worker2"}}
		pod := f.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: "worker2"})
		require.ErrorIs(t, jobs.Run(ctx, spec, job.WithID("january")), lifecycle.Deferred)
		f.Kubernetes().RemovePod(pod.Ref())
		time.Sleep(rig.Month)

		require.Equal(t, lifecycle.Conflict, lifecycle.KindOf(jobs.Run(ctx, spec)))
		require.Equal(t, rig.NeverReinstalled, f.Machine("worker2").Generation())

		require.NoError(t, jobs.Cancel(ctx, "january", "too old"))
		require.NoError(t, jobs.Run(ctx, spec))
		require.Equal(t, rig.ReinstalledTwice, f.Machine("worker1").Generation(), "reinstalled once by each job")
	})
}
