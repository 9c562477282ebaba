package gates_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// With kubeadm 1.33, a master's kubelet reports through the local API server, which uses only the
// local etcd member. When that member fails, its heartbeats stop, but its Node and its etcd
// pod stay Ready for most of a minute. Missing heartbeats are the only sign in Kubernetes.
func TestMasterIsNotRebootedWhileAnotherSendsNoHeartbeats(t *testing.T) {
	for name, noBMC := range map[string]bool{"by command": true, "by BMC": false} {
		layout := fakes.Layout{Kubeadm: true, NoBMC: noBMC, Masters: 3, Workers: 2}
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			f.Site.Etcd = nil
			time.Sleep(time.Hour) // so that no node or pod has just started
			boot := f.Machine("master1").BootID()
			f.After("drain", func() { f.Kubernetes().StopKubelet("master3") })

			err := f.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"master1"}}, job.WithID("j"))

			require.ErrorContains(t, err, "master3")
			require.Equal(t, boot, f.Machine("master1").BootID())

			status, err := f.Jobs().Get(t.Context(), "j", job.WithSteps)
			require.NoError(t, err)
			for _, advice := range status.Advice {
				require.NotContains(t, advice.Reason, "console", "the node itself has no problem")
			}
		})
	}
}

func TestStoppedKubeletDoesNotDelayAMasterIfEtcdCanBeQueried(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		time.Sleep(time.Hour) // so that no node or pod has just started
		boot := f.Machine("master1").BootID()
		f.After("drain", func() { f.Kubernetes().StopKubelet("master3") })

		err := ncn.Reboot(t.Context(), f.Site.Host("master1"))

		require.NotErrorIs(t, err, lifecycle.Precondition)
		require.NotEqual(t, boot, f.Machine("master1").BootID())
	})
}

func TestHealthyMastersPassTheHeartbeatCheckAtAnyPollInterval(t *testing.T) {
	for _, interval := range []time.Duration{time.Second, 4 * time.Minute} {
		rig.Subtest(t, interval.String(), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Etcd = nil
			f.Site.PollInterval = interval

			require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host("master1")))
		})
	}
}
