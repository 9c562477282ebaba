package jobs_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// failAndUnlock lets failedJob on two nodes fail at the first, corrects the cause, and unlocks
// that node by force. at is a step, "check", "action", or "BMC", which leaves the node off.
func (in *incident) failAndUnlock(op ncn.Op, at string) {
	in.Site.PollInterval = time.Minute
	spec := in.NewSpec(op, in.node, in.peers[0])
	var actionErr error
	if op == ncn.OpMaintain {
		in.AddAction("flash", ncn.Drained, func(context.Context, ncn.Task) error { return actionErr })
		spec.Actions = []ncn.Use{{Name: "flash"}}
	}

	var correct func()
	switch at {
	case "check":
		correct = in.AddFailingCheck(ncn.Return, in.node)
	case "action":
		actionErr = errors.New("half written")
		correct = func() { actionErr = nil }
	case "BMC":
		in.breakPowerOn()
		correct = in.correct
	default:
		correct = rig.NewNodeFixture(in.T, in.Cluster, in.node).FailStep(at)
	}

	require.Error(in.T, in.run(failedJob, spec))
	correct()
	in.Wait(15 * time.Minute) // the failed run may have turned the node on
	require.NoError(in.T, ncn.Unlock(in.T.Context(), in.Site.Host(in.node), ncn.Force("other work is urgent")))
}

// requireContinueFinishes requires that the first advice is to continue, and that it works.
func (in *incident) requireContinueFinishes() {
	first, _ := firstRecommendation(in.adviceOn(failedJob))
	require.Equal(in.T, job.RemedyContinue, first.Remedy)

	began := time.Now()
	require.NoError(in.T, in.take(failedJob, first))
	require.Less(in.T, time.Since(began), 3*time.Hour)
	require.False(in.T, in.IsCordoned(in.node))
	require.Empty(in.T, in.MaintenanceLocks())
}

func TestJobDoesNotWaitForItsOwnNodeAfterAForcedUnlock(t *testing.T) {
	tests := map[string]struct {
		op ncn.Op
		at string
	}{
		"rebuild, restore":  {ncn.OpRebuild, "restore"},
		"rebuild, check":    {ncn.OpRebuild, "check"},
		"rebuild, power-on": {ncn.OpRebuild, "power-on"},
		"reboot, power-on":  {ncn.OpReboot, "power-on"},
		"reboot, left off":  {ncn.OpReboot, "BMC"},
		"rebuild, left off": {ncn.OpRebuild, "BMC"},
		"reboot, check":     {ncn.OpReboot, "check"},
		"maintain, action":  {ncn.OpMaintain, "action"},
		"maintain, check":   {ncn.OpMaintain, "check"},
	}

	for name, tt := range level.SampleNamed(t, tests, "rebuild, restore", "reboot, check") {
		for _, node := range level.Sample([]string{"worker1"}, []string{"worker1", "master1", "ncn-w001"}) {
			rig.Subtest(t, name+"/"+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				in := newIncident(f, node)
				in.failAndUnlock(tt.op, tt.at)
				began := time.Now()

				in.follow(failedJob)

				require.Less(t, time.Since(began), 3*time.Hour)
				require.NoError(t, f.Jobs().Execute(t.Context(), failedJob), "the job is done")
				require.False(t, f.IsCordoned(in.node))
			})
		}
	}
}

// The cluster's invariants show that the rebuilt node takes no pods before it is verified.
func TestJobFinishesANodeThatWasUnlockedAndUncordonedByHand(t *testing.T) {
	for op, at := range map[ncn.Op]string{ncn.OpRebuild: "restore", ncn.OpReboot: "check"} {
		rig.Subtest(t, string(op), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, "worker1")
			in.failAndUnlock(op, at)
			f.Kubernetes().Uncordon(in.node)

			in.requireContinueFinishes()
		})
	}
}

func TestJobFinishesANodeThatWasUnlockedAndRepairedByOtherJobs(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		in.failAndUnlock(ncn.OpRebuild, "restore")
		f.Kubernetes().Uncordon(in.node)
		f.RunAll(in.node, ncn.OpRestore, ncn.OpPostRebuildKube)

		in.requireContinueFinishes()

		require.Equal(t, rig.ReinstalledOnce, f.Machine(in.node).Generation())
	})
}

func TestRebootHaltsAtTheCordonOfAForcedUnlock(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		in.failAndUnlock(ncn.OpReboot, "check")
		began := time.Now()

		require.ErrorIs(t, in.take(failedJob, job.Advice{Remedy: job.RemedyContinue}), lifecycle.Incomplete)

		require.Less(t, time.Since(began), time.Minute)
		require.True(t, f.IsCordoned(in.node))

		in.follow(failedJob)
		require.NoError(t, f.Jobs().Execute(t.Context(), failedJob), "the job is done")
	})
}

// The rebuild has only drained the node, so it leaves the operator's cordon alone.
func TestAdviceUncordonsANodeThatWasUnlockedBeforeItsRebuildChangedIt(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		in.interruptOvernight(f.NewSpec(ncn.OpRebuild, in.node, in.peers[0]), "drain")
		require.NoError(t, ncn.Unlock(t.Context(), f.SiteWithOtherJournal().Host(in.node), ncn.Force("urgent")))
		in.continueAndFail()

		in.follow(failedJob)

		require.NoError(t, f.Jobs().Execute(t.Context(), failedJob), "the job is done")
		require.Equal(t, rig.ReinstalledOnce, f.Machine(in.node).Generation())
	})
}

func TestJobHaltsIfAnAdministratorHasCordonedItsUnfinishedNode(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		in.failAndUnlock(ncn.OpReboot, "check")
		f.Kubernetes().Uncordon(in.node)
		f.Kubernetes().Cordon(in.node, "")
		began := time.Now()

		err := in.take(failedJob, job.Advice{Remedy: job.RemedyContinue})

		require.ErrorContains(t, err, in.node)
		require.Less(t, time.Since(began), time.Minute)
		require.True(t, f.IsCordoned(in.node))

		f.Kubernetes().Uncordon(in.node)
		in.requireContinueFinishes()
	})
}
