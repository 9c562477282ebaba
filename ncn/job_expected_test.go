package ncn_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestConfirmationDoesNotCoverALossThatChangesAfterThePreview(t *testing.T) {
	runOnKubeadmNode(t, "worker1", true, func(n *kubeadmNode) {
		ctx, jobs := n.Context(), newJobService(n.site)
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b")
		plain := rebuildOf("worker1")
		named := plain.WithConsent(accepting("worker1", "data:/srv/b"))
		refused, err := readForecast(ctx, n.site, plain)
		require.NoError(n, err)
		p, err := jobs.Preview(ctx, named)
		require.NoError(n, err)

		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b") // another file system
		for _, confirmed := range []job.Spec{p.Spec, refused.AcceptLosses(plain, testReason)} {
			_, err = jobs.Preview(ctx, confirmed)
			require.ErrorIs(n, err, ncn.ErrLossChanged)
			err = jobs.Run(ctx, confirmed)
			require.ErrorIs(n, err, ncn.ErrLossChanged)
			require.Equal(n, lifecycle.Conflict, lifecycle.KindOf(err))
		}
		option := p.Spec.(ncn.Spec)
		option.Op, option.Hosts = "", nil
		require.ErrorIs(n, ncn.Rebuild(ctx, n.site.Host("worker1"), option), ncn.ErrLossChanged)
		require.Equal(n, 1, n.m.Generation())

		p, err = jobs.Preview(ctx, named)
		require.NoError(n, err)
		for range 2 { // a retry finds its job
			require.NoError(n, jobs.Run(ctx, p.Spec, job.WithID("once")))
		}
		require.Equal(n, 2, n.m.Generation())
	})
}

func TestPreviewOfAnUpdateShowsThatAnAcceptanceHasEnded(t *testing.T) {
	runOnKubeadmNode(t, "worker1", true, func(n *kubeadmNode) {
		ctx, jobs := n.Context(), newJobService(n.site)
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b")
		spec := rebuildOf("worker1").WithConsent(accepting("worker1", "data:/srv/b"))
		id, err := jobs.Submit(ctx, spec)
		require.NoError(n, err)
		_, err = jobs.PreviewUpdate(ctx, id, spec)
		require.ErrorIs(n, err, lifecycle.Conflict, "the job is open")
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b")
		requireAsks(n, jobs.Drive(ctx, id), "data:/srv/b")

		acceptShown := func() ncn.Spec {
			p, err := jobs.PreviewUpdate(ctx, id, spec)
			require.NoError(n, err)
			requireAsks(n, ncn.ForecastOf(p).Nodes[0].Err, "data:/srv/b")
			return ncn.ForecastOf(p).AcceptLosses(spec, "seen again")
		}
		stale := acceptShown()
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b")
		require.ErrorIs(n, jobs.ContinueWith(ctx, id, stale), ncn.ErrLossChanged)
		require.NoError(n, jobs.ContinueWith(ctx, id, acceptShown()))
		require.NoError(n, jobs.Drive(ctx, id))
		require.Equal(n, 2, n.m.Generation())
	})
}

func TestContinueWithEndsThePauseAndTheHolds(t *testing.T) {
	playOutages(t, "reboot", layoutWith("worker1"), func(t *testing.T, w *outageWorld) {
		ctx, jobs := t.Context(), w.jobs()
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2"}}
		id, err := jobs.Submit(ctx, spec)
		require.NoError(t, err)
		require.NoError(t, jobs.Hold(ctx, id, "worker2", testReason))
		require.NoError(t, jobs.Pause(ctx, id, testReason))
		require.NoError(t, jobs.Cancel(ctx, id, testReason))
		require.ErrorIs(t, jobs.Drive(ctx, id), lifecycle.Canceled)

		require.NoError(t, jobs.ContinueWith(ctx, id, spec))
		s, err := jobs.Get(ctx, id)
		require.NoError(t, err)
		require.Empty(t, s.Paused)
		require.Equal(t, job.HostWaiting, s.Hosts[1].State)
		require.NoError(t, jobs.Drive(ctx, id))
	})
}

func TestForcedReleaseDropsOnlyTheDebtsOfItsPreview(t *testing.T) {
	playOutages(t, "worker", layoutWith("worker1"), func(t *testing.T, w *outageWorld) {
		ctx, jobs := t.Context(), w.jobs()
		release := ncn.Spec{Op: ncn.OpRelease, Hosts: []string{"worker1"}, Force: testReason}
		p, err := jobs.Preview(ctx, release)
		require.NoError(t, err)
		require.Nil(t, ncn.ForecastOf(p).Nodes[0].Drops)
		w.breakFirmware("worker1")
		require.ErrorIs(t, jobs.Run(ctx, p.Spec), ncn.ErrLossChanged)
		require.Len(t, w.outages(), 1)

		p, err = jobs.Preview(ctx, release)
		require.NoError(t, err)
		require.Equal(t, []string{"flash"}, ncn.ForecastOf(p).Nodes[0].Drops.Actions)
		require.NoError(t, jobs.Run(ctx, p.Spec))
		require.Empty(t, w.outages())
	})
}
