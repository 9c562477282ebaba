package jobs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// listAdvisedSpecs returns the new jobs that the site's program advises for the job "j".
func listAdvisedSpecs(t *testing.T, site *ncn.Site) (specs []ncn.Spec) {
	status, err := job.New(site.Journal, ncn.Kind(site)).Get(t.Context(), "j", job.WithSteps)
	require.NoError(t, err)
	for _, a := range status.Advice {
		if a.Remedy == job.RemedySubmit {
			spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: a.Kind, Spec: a.Spec})
			require.NoError(t, err)
			require.NoError(t, spec.Check())
			specs = append(specs, spec)
		}
	}
	return specs
}

func TestAdvisedRepairsKeepActionsChecksAndWaivers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3})
		site := cluster.Site()
		pass := func(context.Context, ncn.Task) error { return nil }
		site.Actions = []ncn.Action{
			{Name: "announce", Phase: ncn.BeforeJob, Applies: ncn.OnRequest, Do: ncn.Func(pass)},
			{Name: "tune", Phase: ncn.Booted, Applies: ncn.OnRequest, Do: ncn.Func(pass)},
		}
		site.Checks = []ncn.Check{{Name: "fabric", Applies: ncn.OnRequest, Run: pass}}
		spec := ncn.Spec{
			Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"ncn-w001"},
			Image:   &rig.NextImage,
			Actions: []ncn.Use{{Name: "announce"}, {Name: "tune", Params: map[string]any{"mode": "fast"}}},
			Checks:  []ncn.Use{{Name: "fabric"}}, Waive: ncn.Waivers{"postgres": "broken"},
		}
		cluster.BreakBootImage(rig.NextImage.String())
		require.Error(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec, job.WithID("j")))

		var ops []ncn.Op
		for _, advised := range listAdvisedSpecs(t, site) {
			ops = append(ops, advised.Op)
			require.Equal(t, spec.Actions[1:], advised.Actions)
			require.Equal(t, spec.Checks, advised.Checks)
			require.Equal(t, spec.Waive, advised.Waive)
			require.Equal(t, rig.ConsentToUnreachable(spec.Hosts[0]), advised.Consent)
		}
		require.Equal(t, []ncn.Op{ncn.OpRollback}, ops, "a rebuild would install the bad image again")
		require.Empty(t, listAdvisedSpecs(t, cluster.Site()), "a program without the actions")
	})
}

func TestNoAdviceToUncordonANodeWithAPendingAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3}).Site()
		fail := func(context.Context, ncn.Task) error { return lifecycle.Internal.Errorf("bad checksum") }
		site.Actions = []ncn.Action{{Name: "flash", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(fail)}}
		spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"ncn-w001"}}

		require.Error(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec, job.WithID("j")))

		require.Empty(t, listAdvisedSpecs(t, site))
	})
}

func TestAdviceToUncordonAFailedNodeHasACondition(t *testing.T) {
	tests := map[string]struct {
		bootTimeout time.Duration
		wantReason  string
	}{
		"the boot times out": {bootTimeout: time.Second, wantReason: "is up again"},
		"a check fails":      {wantReason: "after fixing the cause"},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fakes.Layout{Masters: 3, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
			fail := func(context.Context, ncn.Task) error { return lifecycle.Precondition.Errorf("no link") }
			f.Site.Checks = []ncn.Check{{Name: "fabric", Before: ncn.Return, Run: fail}}
			jobs := f.Jobs()
			spec := ncn.Spec{
				Op:          ncn.OpReboot,
				Hosts:       []string{"ncn-w001"},
				BootTimeout: lifecycle.Duration(tt.bootTimeout),
			}
			require.ErrorIs(t, jobs.Run(t.Context(), spec, job.WithID("j")), lifecycle.Timeout)

			status, err := jobs.Get(t.Context(), "j", job.WithSteps)

			require.NoError(t, err)
			last := status.Advice[len(status.Advice)-1]
			require.Contains(t, string(last.Spec), `"op":"uncordon"`)
			require.Contains(t, last.Reason, tt.wantReason)
		})
	}
}
