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

// withNewImage is an argument for rebuildSpec.
const withNewImage = true

// rebuildSpec rebuilds the node, with a new image or with the one that it has.
func (in *incident) rebuildSpec(hasNewImage bool) ncn.Spec {
	spec := in.NewSpec(ncn.OpRebuild, in.node)
	if hasNewImage {
		spec.Image = in.NewSpec(ncn.OpSetBootParameters, in.node).Image
	}
	return spec
}

// interruptOvernight leaves failedJob without a process for hours after the step.
func (in *incident) interruptOvernight(spec ncn.Spec, step string) {
	ctx, kill := context.WithCancel(in.T.Context())
	defer kill()
	in.After(step, kill)
	require.Error(in.T, in.Jobs().Run(ctx, spec, job.WithID(failedJob)))
	in.Wait(10 * time.Hour)
}

// The node boots its good image while no program is running, and has a new SSH host key.
func TestInterruptedJobWhoseNodeHasBootedIsNotCanceled(t *testing.T) {
	tests := map[string]struct {
		node, step  string
		hasNewImage bool
	}{
		"same image":       {node: "worker1", step: "remove"},
		"new image":        {node: "worker1", step: "remove", hasNewImage: true},
		"new image on CSM": {node: "ncn-w001", step: "power-on", hasNewImage: true},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.LayoutWith(tt.node), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, tt.node)
			in.interruptOvernight(in.rebuildSpec(tt.hasNewImage), tt.step)

			advice := in.adviceOn(failedJob)

			require.Equal(t, job.RemedyContinue, advice[0].Remedy, advice[0].Reason)
			require.NoError(t, f.Jobs().Execute(t.Context(), failedJob))
		})
	}
}

func TestInterruptedJobWhoseInstallerWasNeverAdmittedIsNotCanceled(t *testing.T) {
	for _, step := range level.Sample([]string{"power-on"}, []string{"power-on", "boot-script", "install-request"}) {
		rig.Subtest(t, step, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, "worker1")
			in.interruptOvernight(in.rebuildSpec(withNewImage), step)

			advice := in.adviceOn(failedJob)

			require.Equal(t, job.RemedyContinue, advice[0].Remedy, advice[0].Reason)

			in.isRunStale = true
			in.requireRecovery(failedJob)
			require.Equal(t, rig.ReinstalledOnce, f.Machine(in.node).Generation())
		})
	}
}

func TestInterruptedJobWithABadImageIsRolledBack(t *testing.T) {
	tests := map[string]struct{ node, step string }{
		"installed":        {"worker1", "remove"},
		"installed on CSM": {"ncn-w001", "power-on"},
	}

	for name, tt := range level.SampleNamed(t, tests, "installed") {
		rig.Subtest(t, name, rig.LayoutWith(tt.node), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, tt.node)
			spec := in.upgradeSpec()
			old := in.runningImage()
			f.BreakBootImage(spec.Image.String())
			in.interruptOvernight(spec, tt.step)

			require.Equal(t, job.RemedyCancel, in.adviceOn(failedJob)[0].Remedy)
			in.requireRecovery(failedJob)
			require.Equal(t, old, in.runningImage())
		})
	}
}

func TestGoodImageIsNotBlamedAfterEachStep(t *testing.T) {
	tests := map[string]struct {
		node   string
		layout fakes.Layout
	}{
		"worker":        {"worker1", rig.KubeadmLayout()},
		"master":        {"master1", rig.KubeadmLayout()},
		"without a BMC": {"worker1", fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 3}},
		"CSM worker":    {"ncn-w001", rig.SmallestCSM()},
		"CSM storage":   {"ncn-s001", rig.SmallestCSM()},
	}

	for name, tt := range level.SampleNamed(t, tests, "worker") {
		// A rebuild without interruptions gives the list of steps.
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
				in := newIncident(f, tt.node)
				hasNewImage := i%2 == 0
				in.interruptOvernight(in.rebuildSpec(hasNewImage), step)

				require.Equal(t, job.RemedyContinue, in.adviceOn(failedJob)[0].Remedy)
			})
		}
	}
}
