package patching_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

var fiveHosts = fakes.Layout{Standalone: 5}

// newCanaryRun patches five hosts, up to three at a time, with a soak of an hour. describeStarts
// returns when each host was first started: "with" others, "after" them, or after a "soak".
func newCanaryRun(f *rig.Fixture, canaries int, newKernel ...string) (p *patchRun, describeStarts func() []string) {
	p = newPatchRun(f, "host1", "host2", "host3", "host4", "host5")
	p.newKernel = newKernel
	p.spec.Policy = rollout.Policy{
		Canary: canaries, MaxConcurrent: 3, Waves: rollout.Waves{Soak: lifecycle.Duration(time.Hour)},
		Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 2}},
	}

	var starts []string
	running, lastEnd := 0, time.Now()
	f.Site.Observer = func(e lifecycle.Event) {
		switch e.Type {
		case lifecycle.EventHostEnd:
			running, lastEnd = running-1, e.Time
		case lifecycle.EventHost:
			how := "after"
			if running > 0 {
				how = "with"
			} else if e.Time.Sub(lastEnd) >= time.Hour {
				how = "soak"
			}
			running++
			starts = append(starts, fmt.Sprint(how, " ", e.Node))
		}
	}
	return p, func() []string { return starts }
}

func TestCanaryWithoutARebootDoesNotClearTheRebootsOfOthers(t *testing.T) {
	tests := map[string]struct {
		canaries        int
		newKernel, want []string
	}{
		"the canary reboots": {
			1, []string{"host1", "host3"},
			[]string{"after host1", "soak host2", "with host3", "with host4", "with host5"},
		},
		"the third host is the first to reboot": {
			1, []string{"host3", "host4", "host5"},
			[]string{"after host1", "soak host2", "after host3", "soak host4", "with host5"},
		},
		"no host reboots": {
			1, nil,
			[]string{"after host1", "soak host2", "after host3", "after host4", "after host5"},
		},
		"one of two canaries reboots": {
			2, []string{"host1", "host3", "host4", "host5"},
			[]string{"after host1", "with host2", "soak host3", "soak host4", "with host5"},
		},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, fiveHosts, func(t *testing.T, f *rig.Fixture) {
			p, describeStarts := newCanaryRun(f, tt.canaries, tt.newKernel...)

			require.NoError(t, p.run())

			require.Equal(t, tt.want, describeStarts())
			p.requireFinished(t, tt.newKernel...)
		})
	}
}

func TestFirstHostToRebootHaltsTheJobDespiteTheBudget(t *testing.T) {
	rig.Run(t, fiveHosts, func(t *testing.T, f *rig.Fixture) {
		p, describeStarts := newCanaryRun(f, 1, "host2", "host3", "host4", "host5")
		p.addCheck(ncn.Return)
		p.broken = "host2"

		require.ErrorContains(t, p.run(), "the canary host2 failed")
		require.Equal(t, []string{"patch host1", "patch host2"}, p.log)

		// The reboot in the first attempt counts, so the others start together.
		p.broken = ""
		require.NoError(t, p.run())
		require.Equal(t, []string{"soak host3", "with host4", "with host5"}, describeStarts()[3:])
	})
}

func TestNextOwnerKnowsThatTheCanaryHasNotRebooted(t *testing.T) {
	rig.Run(t, fiveHosts, func(t *testing.T, f *rig.Fixture) {
		p, describeStarts := newCanaryRun(f, 1, "host2", "host3", "host4", "host5")
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute) // during the first soak
		defer cancel()
		require.Error(t, f.Jobs().Run(ctx, p.spec, job.WithID(jobID)))

		require.NoError(t, p.run())

		require.Equal(t, []string{"after host1", "soak host2", "soak host3", "with host4", "with host5"},
			describeStarts())
	})
}

func TestDeferredHostsAreCanariesIfNoOtherHasRebooted(t *testing.T) {
	rig.Run(t, fiveHosts, func(t *testing.T, f *rig.Fixture) {
		p, describeStarts := newCanaryRun(f, 1, "host1", "host2")
		f.Machine("host1").SetShutdownInhibitor("backup")
		f.Machine("host2").SetShutdownInhibitor("backup")
		require.ErrorIs(t, p.run(), lifecycle.Deferred)
		earlier := len(describeStarts())

		f.Machine("host1").SetShutdownInhibitor("")
		f.Machine("host2").SetShutdownInhibitor("")
		require.NoError(t, p.run())

		require.Equal(t, []string{"after host1", "soak host2"}, describeStarts()[earlier:])
	})
}

func TestHeldCanaryOfTheSecondWaveHoldsBackTheOthers(t *testing.T) {
	rig.Run(t, fiveHosts, func(t *testing.T, f *rig.Fixture) {
		p, _ := newCanaryRun(f, 1, "host2", "host3", "host4", "host5")
		_, err := f.Jobs().Submit(t.Context(), p.spec, job.WithID(jobID))
		require.NoError(t, err)
		require.NoError(t, f.Jobs().Hold(t.Context(), jobID, "host2", "it is busy"))
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour) // longer than the soak
		defer cancel()

		require.Error(t, f.Jobs().Execute(ctx, jobID))

		require.Equal(t, []string{"patch host1"}, p.log)
	})
}
