package patching_test

import (
	"io"
	"strings"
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

func TestMatchJobComparesTheRequests(t *testing.T) {
	setHosts := func(names string) func(*ncn.Spec) {
		return func(s *ncn.Spec) { s.Hosts = strings.Fields(names) }
	}
	tests := map[string]struct {
		change  func(*ncn.Spec)
		added   []string
		refusal string
	}{
		"equal":           {change: func(*ncn.Spec) {}},
		"another policy":  {change: func(s *ncn.Spec) { s.Policy.MaxConcurrent = 2 }, refusal: "Policy.MaxConcurrent;"},
		"a later end":     {change: func(s *ncn.Spec) { s.Policy.NotAfter = time.Now().Add(time.Hour) }},
		"other spelling":  {change: setHosts("HOST2 Host1")},
		"a new host":      {change: setHosts("host1 host2 host3"), added: []string{"host3"}},
		"a host left out": {change: setHosts("host1"), refusal: "host2, which is no longer selected"},
		"other hosts":     {change: setHosts("host3"), refusal: "other nodes"},
		"no reboot":       {change: func(s *ncn.Spec) { s.RebootIf = "" }, refusal: "for Spec.RebootIf;"},
		"other parameters": {
			change:  func(s *ncn.Spec) { s.Actions = []ncn.Use{{Name: "patch", Params: map[string]any{"v": 2}}} },
			refusal: "other settings for Spec.Actions;",
		},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, fiveHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1", "host2")
			_, err := f.Jobs().Submit(t.Context(), p.spec, job.WithID(jobID))
			require.NoError(t, err)
			repeated := p.spec
			tt.change(&repeated)

			original, added, err := f.Site.MatchJob(t.Context(), p.status(), repeated)

			if tt.refusal != "" {
				require.ErrorIs(t, err, lifecycle.Conflict)
				require.ErrorContains(t, err, tt.refusal)
				return
			}
			require.NoError(t, err)
			require.Equal(t, p.spec, original)
			require.Equal(t, tt.added, added)
		})
	}
}

func TestSubmitWithTheSameIDAndMoreHostsIsAConflict(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		require.NoError(t, p.run())
		p.spec.Hosts = []string{"host1", "host2"}

		require.ErrorIs(t, p.run(), lifecycle.Conflict)
	})
}

func TestMatchJobLeavesDecisionsToTheOperator(t *testing.T) {
	tests := map[string]struct {
		failing, busy string
		budget        int
		control       func(*patchRun) error // before the job runs; nil runs the job
		refusal       string
	}{
		"done":                {},
		"deferred":            {busy: "host2"},
		"failed":              {failing: "host1", refusal: "has failed"},
		"failed and deferred": {busy: "host1", failing: "host2", budget: 1, refusal: "has failed"},
		"paused": {
			control: func(p *patchRun) error { return p.Jobs().Pause(p.T.Context(), jobID, "a storm") },
			refusal: "was paused",
		},
		"canceled": {
			control: func(p *patchRun) error { return p.Jobs().Cancel(p.T.Context(), jobID, "a storm") },
			refusal: "was canceled",
		},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1", "host2")
			p.spec.Policy.Budget = rollout.Budget{Total: rollout.IntOrPercent{Count: tt.budget}}
			p.addScript("announce", ncn.BeforeDisruption) // a host that fails there stays in service
			p.handle("action.announce", func(m *fakes.Machine, _ io.Writer) error {
				if m.Name() == tt.failing {
					return &lifecycle.ExitError{Status: 1}
				}
				return nil
			})
			if tt.busy != "" {
				f.Machine(tt.busy).SetShutdownInhibitor("backup")
			}
			_, err := f.Jobs().Submit(t.Context(), p.spec, job.WithID(jobID))
			require.NoError(t, err)
			if tt.control != nil {
				require.NoError(t, tt.control(p))
			} else {
				t.Log(p.run())
			}

			_, _, err = f.Site.MatchJob(t.Context(), p.status(), p.spec)

			if tt.refusal == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Conflict)
			require.ErrorContains(t, err, tt.refusal)
		})
	}
}
