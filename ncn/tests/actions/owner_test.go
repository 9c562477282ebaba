package actions_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestContinueWithoutTheSitesActionErasesNothing(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("save-data", ncn.BeforeDisruption)
		p.setFailing("save-data")
		require.ErrorIs(t, p.runJob(newSpec(ncn.OpRebuild, "ncn-w001", "ncn-w002")), lifecycle.Denied)

		err := p.withoutHooks().continueJob()

		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorContains(t, err, "save-data")
		require.Error(t, p.withoutHooks().execute())
		require.Equal(t, rig.NeverReinstalled, f.Machine("ncn-w001").Generation())
		require.Equal(t, rig.NeverReinstalled, f.Machine("ncn-w002").Generation())
	})
}

func TestOwnerWithoutAnActionOrCheckLeavesTheJobAlone(t *testing.T) {
	tests := map[string]func(*program){
		"action":     func(p *program) { p.addAction("precious", ncn.Booted) },
		"job action": func(p *program) { p.addAction("precious", ncn.AfterJob) },
		"check":      func(p *program) { p.addCheck("precious", ncn.Return) },
	}

	for name, register := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			register(p)
			p.submit(newSpec(ncn.OpReboot, worker))
			other := p.withoutHooks()
			other.addAction("precious", ncn.BeforeDisruption) // the name alone is not enough

			err := other.execute()
			p.requireRefused(err, lifecycle.NotFound)
			require.ErrorContains(t, err, "precious")

			other.Site.Observer = func(e lifecycle.Event) { _ = other.record(e.Detail) }
			ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
			defer stop()
			require.NoError(t, other.Jobs().Serve(ctx))
			require.Contains(t, strings.Join(other.takeRecorded(), "\n"), "precious")
			require.Empty(t, f.Calls())

			require.NoError(t, other.Jobs().Pause(t.Context(), jobID, "lunch"))
			require.NoError(t, p.continueJob())
			require.Equal(t, []string{"precious"}, p.takeRecorded())
		})
	}
}

func TestOwnerWithoutAnActionCanCancel(t *testing.T) {
	tests := []struct {
		step         string
		wantCordoned bool // a node that was changed must stay cordoned
	}{
		{step: "drain", wantCordoned: false},
		{step: "action-flash", wantCordoned: true},
		{step: "arm", wantCordoned: true},
		{step: "boot", wantCordoned: true},
	}

	for _, tt := range tests {
		rig.Subtest(t, "after "+tt.step, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("flash", ncn.Drained)
			p.addCheck("health", ncn.Return)
			p.submit(newSpec(ncn.OpRebuild, worker))
			p.executeUntil(lifecycle.EventResult, tt.step)

			other := p.withoutHooks()
			require.ErrorIs(t, other.execute(), lifecycle.NotFound)

			require.NoError(t, other.Jobs().Cancel(t.Context(), jobID, "the program is lost"))
			err := other.execute()

			require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
			require.Equal(t, tt.wantCordoned, f.IsCordoned(worker))
			require.False(t, rig.IsArmed(t, f.Cluster, worker))
		})
	}
}

// The action's final step is still pending, so canceling the job returns an error.
func TestOwnerWithoutAnActionReportsItsFinalSteps(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("alerts", ncn.Drained).Do = rig.FixedSteps(
			[]lifecycle.Step{p.step("mute", lifecycle.Idempotent)}, p.step("unmute", lifecycle.Idempotent))
		p.submit(newSpec(ncn.OpMaintain, worker))
		p.executeUntil(lifecycle.EventResult, "action-alerts/mute")
		other := p.withoutHooks()

		require.NoError(t, other.Jobs().Cancel(t.Context(), jobID, "the program is lost"))
		require.ErrorContains(t, other.execute(), "alerts")

		require.NoError(t, p.continueJob())
		require.Equal(t, []string{"mute", "unmute"}, p.takeRecorded())
		require.False(t, f.IsCordoned(worker))
	})
}

func TestOwnerAddsTheActionsAndChecksOfItsOwnSite(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.withoutHooks().submit(newSpec(ncn.OpReboot, worker))
		p.addAction("mount", ncn.Booted)
		p.addCheck("health", ncn.Return)

		require.NoError(t, p.execute())

		require.Equal(t, []string{"mount", "health"}, p.takeRecorded())
	})
}
