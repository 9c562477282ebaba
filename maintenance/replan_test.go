package maintenance_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestContinuedSessionRepeatsNoActionAndNoRebuild(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		var ran []string
		note := func(name string, phase ncn.Phase, err *error) ncn.Action {
			return newPlugin(name, phase, ncn.Func(func(context.Context, ncn.Task) error {
				ran = append(ran, name)
				return *err
			}))
		}
		var never error
		broken := lifecycle.Precondition.Errorf("broken")
		site := w.Site()
		site.Actions = []ncn.Action{note("firmware", ncn.Drained, &never), note("tune", ncn.Booted, &broken)}
		m := newSession("rebuild", site.Actions, "ncn-w001")
		jobs := newJobs(site)
		again := func() error {
			require.NoError(t, jobs.Continue(t.Context(), "s"))
			return jobs.Execute(t.Context(), "s")
		}
		w.OnCall(func(c fakes.Call) error {
			if c.By.Step == "power-off" {
				return lifecycle.Denied.Errorf("refused")
			}
			return nil
		}, nil)
		require.Error(t, jobs.Run(t.Context(), m, job.WithID("s")))
		w.OnCall(nil, nil)
		require.ErrorContains(t, again(), "broken")
		broken = nil
		require.NoError(t, again())
		require.Equal(t, []string{"firmware", "tune", "tune"}, ran)
		require.Equal(t, 2, w.Machine("ncn-w001").Generation())
	})
}

// A rebuild fails once, and is continued. Whether a spec or a session has requested it, the job
// ends done, and the node is installed once.
func TestContinueIsTheSameForEveryKindOfJob(t *testing.T) {
	const host = "ncn-w001"
	for _, failsAt := range []string{"power-on", "restore", "check-validate", "settle-validate"} {
		for kind, request := range map[string]job.Spec{
			"spec":    ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{host}},
			"session": newSession("rebuild", nil, host),
		} {
			t.Run(failsAt+"/"+kind, func(t *testing.T) {
				onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
					jobs := newJobs(w.Site())
					w.OnCall(func(c fakes.Call) error {
						if c.By.Step == failsAt {
							return lifecycle.Denied.Errorf("refused")
						}
						return nil
					}, nil)
					require.Error(t, jobs.Run(t.Context(), request, job.WithID("j")))
					w.OnCall(nil, nil)

					require.NoError(t, jobs.Continue(t.Context(), "j"))
					require.NoError(t, jobs.Execute(t.Context(), "j"))
					require.Equal(t, 2, w.Machine(host).Generation())
					newTestCluster(w).assertNoHostCordoned(t)
				})
			})
		}
	}
}

func TestSessionLeavesTheLocalNodeToAnotherOwner(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		site.LocalNode = "ncn-w001"
		var done []string
		site.Actions = []ncn.Action{pluginFromFunc("note", func(_ context.Context, host string) error {
			done = append(done, host)
			return nil
		})}
		_, err := runSession(t, w, site, "default", "ncn-w001", "ncn-w002")
		require.ErrorAs(t, err, new(*ncn.SelfTargetError))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.Equal(t, []string{"ncn-w002"}, done)
	})
}
