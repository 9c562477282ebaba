package maintenance_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestContinuedSessionRepeatsNoActionAndNoRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		var ran []string
		failures := map[string]error{"tune": lifecycle.Precondition.Errorf("broken")}
		record := ncn.Func(func(_ context.Context, task ncn.Task) error {
			ran = append(ran, task.Name)
			return failures[task.Name]
		})
		site := cluster.Site()
		site.Actions = []ncn.Action{newPlugin("firmware", ncn.Drained, record), newPlugin("tune", ncn.Booted, record)}
		session := newSession("rebuild", site.Actions, "ncn-w001")
		jobs := newJobs(site)
		continueSession := func() error {
			require.NoError(t, jobs.Continue(t.Context(), "s"))
			return jobs.Execute(t.Context(), "s")
		}

		// The first attempt fails after the wipe, and the second in the Booted action.
		repair := rig.FailStep(cluster.Cluster, "power-off", lifecycle.Denied)
		require.ErrorIs(t, jobs.Run(t.Context(), session, job.WithID("s")), lifecycle.Denied)
		repair()
		require.ErrorContains(t, continueSession(), "broken")

		clear(failures)
		require.NoError(t, continueSession())

		require.Equal(t, []string{"firmware", "tune", "tune"}, ran)
		require.Equal(t, rig.ReinstalledOnce, cluster.Machine("ncn-w001").Generation())
	})
}

// A rebuild fails once, and is continued. Whether a spec or a session has requested it, the job
// ends done, and the node is installed once.
func TestContinueIsTheSameForEveryKindOfJob(t *testing.T) {
	const host = "ncn-w001"
	for _, failsAt := range []string{"power-on", "restore", "check-validate", "settle-validate"} {
		tests := map[string]job.Spec{
			"spec":    ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{host}},
			"session": newSession("rebuild", nil, host),
		}

		for kind, request := range tests {
			t.Run(failsAt+"/"+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newTestCluster(t, nineNodes())
					jobs := newJobs(cluster.Site())
					repair := rig.FailStep(cluster.Cluster, failsAt, lifecycle.Denied)
					require.ErrorContains(t, jobs.Run(t.Context(), request, job.WithID("j")), failsAt)

					repair()
					require.NoError(t, jobs.Continue(t.Context(), "j"))
					require.NoError(t, jobs.Execute(t.Context(), "j"))

					require.Equal(t, rig.ReinstalledOnce, cluster.Machine(host).Generation())
					cluster.requireNoHostCordoned(t)
				})
			})
		}
	}
}

func TestSessionLeavesTheLocalNodeToAnotherOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		site := cluster.Site()
		site.LocalNode = "ncn-w001"
		var done []string
		site.Actions = []ncn.Action{pluginFromFunc("note", func(_ context.Context, host string) error {
			done = append(done, host)
			return nil
		})}

		_, err := runSession(t, cluster, site, defaultWorkflow, "ncn-w001", "ncn-w002")

		require.ErrorAs(t, err, new(*ncn.SelfTargetError))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.Equal(t, []string{"ncn-w002"}, done)
	})
}
