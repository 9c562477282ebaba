package jobs_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// failAndUnlock lets the job "j" on two nodes fail at the first, corrects the cause, and unlocks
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
		actionErr, correct = errors.New("half written"), func() { actionErr = nil }
	case "BMC":
		in.breakPowerOn()
		correct = in.correct
	default:
		correct = rig.NewNodeFixture(in.T, in.Cluster, in.node).FailStep(at)
	}

	require.Error(in.T, in.run("j", spec))
	correct()
	in.Wait(15 * time.Minute) // the failed run may have turned the node on
	require.NoError(in.T, ncn.Unlock(in.T.Context(), in.Site.Host(in.node), ncn.Force("other work is urgent")))
}

// requireContinueFinishes requires that the first advice is to continue, and that it works.
func (in *incident) requireContinueFinishes() {
	first, _ := firstRecommendation(in.adviceOn("j"))
	require.Equal(in.T, job.RemedyContinue, first.Remedy)
	began := time.Now()
	require.NoError(in.T, in.take("j", first))
	require.Less(in.T, time.Since(began), 3*time.Hour)
	require.False(in.T, in.IsCordoned(in.node))
	require.Empty(in.T, in.Disruptions())
}

func TestJobDoesNotWaitForItsOwnNodeAfterAForcedUnlock(t *testing.T) {
	for name, tt := range level.SampleNamed(t, map[string]struct {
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
	}, "rebuild, restore", "reboot, check") {
		for _, node := range level.Sample([]string{"worker1"}, []string{"worker1", "master1", "ncn-w001"}) {
			playIncident(t, name, node, func(in *incident) {
				in.failAndUnlock(tt.op, tt.at)
				began := time.Now()

				in.follow("j")

				require.Less(in.T, time.Since(began), 3*time.Hour)
				require.NoError(in.T, in.Jobs().Execute(in.T.Context(), "j"), "the job is done")
				require.False(in.T, in.IsCordoned(in.node))
			})
		}
	}
}

// The cluster's invariants show that the rebuilt node takes no pods before it is verified.
func TestJobFinishesANodeThatWasUnlockedAndUncordonedByHand(t *testing.T) {
	for op, at := range map[ncn.Op]string{ncn.OpRebuild: "restore", ncn.OpReboot: "check"} {
		playIncident(t, string(op), "worker1", func(in *incident) {
			in.failAndUnlock(op, at)
			in.Kubernetes().Uncordon(in.node)

			in.requireContinueFinishes()
		})
	}
}

func TestJobFinishesANodeThatWasUnlockedAndRepairedByOtherJobs(t *testing.T) {
	playIncident(t, "uncordoned by hand", "worker1", func(in *incident) {
		in.failAndUnlock(ncn.OpRebuild, "restore")
		in.Kubernetes().Uncordon(in.node)
		in.RunAll(in.node, ncn.OpRestore, ncn.OpPostRebuildKube)

		in.requireContinueFinishes()

		require.Equal(in.T, 2, in.Machine(in.node).Generation())
	})
}

func TestRebootHaltsAtTheCordonOfAForcedUnlock(t *testing.T) {
	playIncident(t, "continued at once", "worker1", func(in *incident) {
		in.failAndUnlock(ncn.OpReboot, "check")
		began := time.Now()

		require.Error(in.T, in.take("j", job.Advice{Remedy: job.RemedyContinue}))

		require.Less(in.T, time.Since(began), time.Minute)
		require.True(in.T, in.IsCordoned(in.node))
		in.follow("j")
		require.NoError(in.T, in.Jobs().Execute(in.T.Context(), "j"), "the job is done")
	})
}

// The rebuild has only drained the node, so it leaves the operator's cordon alone.
func TestAdviceUncordonsANodeThatWasUnlockedBeforeItsRebuildChangedIt(t *testing.T) {
	playIncident(t, "unlocked from another controller", "worker1", func(in *incident) {
		in.interruptOvernight(in.NewSpec(ncn.OpRebuild, in.node, in.peers[0]), "drain")
		require.NoError(in.T, ncn.Unlock(in.T.Context(), in.Elsewhere().Host(in.node), ncn.Force("urgent")))
		in.continueInVain()

		in.follow("j")

		require.NoError(in.T, in.Jobs().Execute(in.T.Context(), "j"), "the job is done")
		require.Equal(in.T, 2, in.Machine(in.node).Generation())
	})
}

func TestJobHaltsIfAnAdministratorHasCordonedItsUnfinishedNode(t *testing.T) {
	playIncident(t, "reboot", "worker1", func(in *incident) {
		in.failAndUnlock(ncn.OpReboot, "check")
		in.Kubernetes().Uncordon(in.node)
		in.Kubernetes().Cordon(in.node, "")
		began := time.Now()

		err := in.take("j", job.Advice{Remedy: job.RemedyContinue})

		require.ErrorContains(in.T, err, in.node)
		require.Less(in.T, time.Since(began), time.Minute)
		require.True(in.T, in.IsCordoned(in.node))
		in.Kubernetes().Uncordon(in.node)
		in.requireContinueFinishes()
	})
}
