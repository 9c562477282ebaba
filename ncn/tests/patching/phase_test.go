package patching_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func listPhases(s job.Status) (titles []string) {
	for _, step := range s.Hosts[0].Steps {
		titles = append(titles, step.Phase)
	}
	return slices.Compact(titles)
}

func TestStepsHaveTheirPhasesInPreviewAndStatus(t *testing.T) {
	tests := map[string]*ncn.DrainArgs{"Drain": nil, "Cordon": {Default: kube.Rule{Action: kube.Skip}}}
	for title, drain := range tests {
		rig.Subtest(t, title, threeWorkers, func(t *testing.T, f *rig.Fixture) {
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}, Drain: drain}

			preview, err := f.Jobs().Preview(t.Context(), spec)
			require.NoError(t, err)
			require.NoError(t, f.Jobs().Run(t.Context(), spec, job.WithID(jobID)))
			status, err := job.New(f.Site.Journal).Get(t.Context(), jobID, job.WithSteps)
			require.NoError(t, err)

			want := []string{
				"Preflight checks", title, "Reboot", "Boot", "Health checks", "Return to service", "Cleanup",
			}
			require.Equal(t, want, listPhases(preview.Job))
			require.Equal(t, want, listPhases(status))
		})
	}
}
