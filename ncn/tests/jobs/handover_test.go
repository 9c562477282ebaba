package jobs_test

import (
	"context"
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

// newSiteOnNode returns the site of a controller that runs on one of the cluster's nodes.
func newSiteOnNode(cluster *fakes.Cluster, node string) *ncn.Site {
	site := cluster.Site()
	site.LocalNode = node
	return site
}

// interruptAt returns a context, and an option that cancels it when the step begins.
func interruptAt(t *testing.T, step string) (context.Context, lifecycle.Option) {
	ctx, die := context.WithCancel(t.Context())
	t.Cleanup(die)
	return ctx, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Step == step {
			die()
		}
	})
}

func TestControllerLeavesItsOwnNodeToOthers(t *testing.T) {
	for name, begun := range map[string]bool{"before the node's run": false, "during the node's run": true} {
		rig.Subtest(t, name, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			first := rig.NewJobService(newSiteOnNode(f.Cluster, "ncn-m002"))
			own := rig.NewJobService(newSiteOnNode(f.Cluster, "ncn-m001"))
			id, err := first.Submit(t.Context(), rig.UpgradeSpec("ncn-m001"))
			require.NoError(t, err)
			if begun {
				ctx, interrupter := interruptAt(t, "drain")
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(first.With(interrupter).Execute(ctx, id)))
			}
			calls := len(f.Calls())

			err = own.Execute(t.Context(), id)
			require.ErrorAs(t, err, new(*ncn.SelfTargetError))
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
			require.Len(t, f.Calls(), calls)

			require.NoError(t, rig.NewJobService(newSiteOnNode(f.Cluster, "ncn-m003")).Execute(t.Context(), id))
			require.Equal(t, rig.ReinstalledOnce, f.Machine("ncn-m001").Generation())
		})
	}
}

func TestJobDoesAllOtherNodesBeforeItsHandover(t *testing.T) {
	layout := fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3}
	tests := map[string]struct {
		spec     ncn.Spec
		wantLeft []string
	}{
		"ncn-m002": {
			spec:     rig.UpgradeSpec(rig.NineNodes[:6]...),
			wantLeft: []string{"ncn-m002", "post-kubernetes"},
		},
		"ncn-w001": {
			spec:     ncn.Spec{Op: ncn.OpReboot, Hosts: threeWorkers, Policy: rollout.Policy{Canary: 1}},
			wantLeft: []string{"ncn-w001"},
		},
	}

	for local, tt := range tests {
		rig.Subtest(t, local, layout, func(t *testing.T, f *rig.Fixture) {
			own := rig.NewJobService(newSiteOnNode(f.Cluster, local))
			boot := f.Machine(local).BootID()

			require.ErrorAs(t, own.Run(t.Context(), tt.spec, job.WithID("job")), new(*ncn.SelfTargetError))
			require.Equal(t, boot, f.Machine(local).BootID())
			var left []string
			for host, state := range rig.HostStates(t, own, "job") {
				if state != job.HostDone {
					left = append(left, host)
				}
			}
			require.ElementsMatch(t, tt.wantLeft, left)

			before, err := own.Get(t.Context(), "job", job.WithSteps)
			require.NoError(t, err)
			require.True(t, before.NeedsHandover)

			serving, stop := context.WithTimeout(t.Context(), 5*time.Minute)
			defer stop()
			require.NoError(t, own.Serve(serving))
			after, err := own.Get(t.Context(), "job")
			require.NoError(t, err)
			require.Equal(t, before.Updated, after.Updated, "a server writes no records meanwhile")

			require.NoError(t, rig.NewJobService(newSiteOnNode(f.Cluster, "ncn-m003")).Execute(t.Context(), "job"))
			require.NotEqual(t, boot, f.Machine(local).BootID())
		})
	}
}

func TestRunThatIsResumedOnItsOwnNodeChangesNothingMore(t *testing.T) {
	for _, step := range []string{"wipe", "power-off"} {
		rig.Subtest(t, step, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
			require.NoError(t, err)
			ctx, interrupter := interruptAt(t, step)
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(rig.RunPlan(ctx, f.Site, p, interrupter)))
			boot := f.Machine("ncn-w001").BootID()

			err = rig.ResumeRun(t.Context(), newSiteOnNode(f.Cluster, "ncn-w001"), p.ID)

			require.ErrorAs(t, err, new(*ncn.SelfTargetError))
			require.Equal(t, boot, f.Machine("ncn-w001").BootID())
			require.False(t, rig.IsArmed(t, f.Cluster, "ncn-w001"))
		})
	}
}
