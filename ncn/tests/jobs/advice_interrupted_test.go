package jobs_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// rebuildSpec rebuilds the node, with a new image or with the one that it has.
func (in *incident) rebuildSpec(hasNewImage bool) ncn.Spec {
	spec := in.NewSpec(ncn.OpRebuild, in.node)
	if hasNewImage {
		spec.Image = in.NewSpec(ncn.OpSetBootParameters, in.node).Image
	}
	return spec
}

// interruptOvernight leaves the job "j" without a process for hours after the step.
func (in *incident) interruptOvernight(spec ncn.Spec, step string) {
	ctx, kill := context.WithCancel(in.T.Context())
	defer kill()
	in.After(step, kill)
	require.Error(in.T, in.Jobs().Run(ctx, spec, job.WithID("j")))
	in.Wait(10 * time.Hour)
}

// The node boots its good image while no program runs, and answers SSH with a new host key.
func TestInterruptedJobWhoseNodeHasBootedIsNotCanceled(t *testing.T) {
	for name, tt := range map[string]struct {
		node, step  string
		hasNewImage bool
	}{
		"same image":       {"worker1", "remove", false},
		"new image":        {"worker1", "remove", true},
		"new image on CSM": {"ncn-w001", "power-on", true},
	} {
		playIncident(t, name, tt.node, func(in *incident) {
			in.interruptOvernight(in.rebuildSpec(tt.hasNewImage), tt.step)

			advice := in.adviceOn("j")

			require.Equal(in.T, job.RemedyContinue, advice[0].Remedy, advice[0].Reason)
			require.NoError(in.T, in.Jobs().Execute(in.T.Context(), "j"))
		})
	}
}

func TestInterruptedJobWhoseInstallerWasNeverAdmittedIsNotCanceled(t *testing.T) {
	for _, step := range level.Sample([]string{"power-on"}, []string{"power-on", "boot-script", "install-request"}) {
		playIncident(t, step, "worker1", func(in *incident) {
			in.interruptOvernight(in.rebuildSpec(true), step)

			advice := in.adviceOn("j")

			require.Equal(in.T, job.RemedyContinue, advice[0].Remedy, advice[0].Reason)
			in.isRunStale = true
			in.requireRecovery("j")
			require.Equal(in.T, 2, in.Machine(in.node).Generation())
		})
	}
}

func TestInterruptedJobWithABadImageIsRolledBack(t *testing.T) {
	for name, tt := range level.SampleNamed(t, map[string]struct{ node, step string }{
		"installed":        {"worker1", "remove"},
		"installed on CSM": {"ncn-w001", "power-on"},
	}, "installed") {
		playIncident(t, name, tt.node, func(in *incident) {
			spec := in.upgradeSpec()
			old := in.runningImage()
			in.BreakBootImage(spec.Image.String())
			in.interruptOvernight(spec, tt.step)

			require.Equal(in.T, job.RemedyCancel, in.adviceOn("j")[0].Remedy)
			in.requireRecovery("j")
			require.Equal(in.T, old, in.runningImage())
		})
	}
}

func TestGoodImageIsNotBlamedAfterEachStep(t *testing.T) {
	for name, tt := range level.SampleNamed(t, map[string]struct {
		node   string
		layout fakes.Layout
	}{
		"worker":        {"worker1", rig.PlainLayout()},
		"master":        {"master1", rig.PlainLayout()},
		"without a BMC": {"worker1", fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}},
		"CSM worker":    {"ncn-w001", rig.SmallestCSM()},
		"CSM storage":   {"ncn-s001", rig.SmallestCSM()},
	}, "worker") {
		var steps []string
		rig.Subtest(t, name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.Site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step != "" {
					steps = append(steps, e.Step)
				}
			}
			f.RunAll(tt.node, ncn.OpRebuild)
		})

		for i, step := range level.SampleEvery(11, steps[:len(steps)-1]) {
			rig.Subtest(t, fmt.Sprint(name, "/", step), tt.layout, func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				in := &incident{Fixture: f, node: tt.node}
				in.interruptOvernight(in.rebuildSpec(i%2 == 0), step)

				require.Equal(t, job.RemedyContinue, in.adviceOn("j")[0].Remedy)
			})
		}
	}
}
