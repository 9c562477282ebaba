package maintenance_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestContinuedSessionRepeatsNoActionAndNoRebuild(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		var ran []string
		note := func(name string, err *error) maintenance.Plugin {
			return pluginFromFunc(func(context.Context, string) error { ran = append(ran, name); return *err })
		}
		var never error
		broken := lifecycle.Precondition.Errorf("broken")
		plugins := map[string]maintenance.Plugin{
			"firmware": note("firmware", &never), "tune": note("tune", &broken),
			"rebuild": maintenance.Operation(ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker}),
		}
		m := maintenance.Session{
			Hosts: []string{"ncn-w001"}, State: "MAINTENANCE", Workflow: "default",
			StartAt: maintenance.Time{Time: time.Now()},
		}
		for name := range plugins {
			m.Actions = append(m.Actions, maintenance.Action{Plugin: name, Type: maintenance.ActionHost})
		}
		jobs := job.New(w.Journal(), maintenance.Kind(maintenance.Config{Site: w.Site(), Plugins: plugins}))
		again := func() error {
			require.NoError(t, jobs.Continue(t.Context(), "s"))
			return jobs.Drive(t.Context(), "s")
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

func TestSessionLeavesTheLocalNodeToAnotherDriver(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		site.LocalNode = "ncn-w001"
		var done []string
		note := pluginFromFunc(func(_ context.Context, host string) error { done = append(done, host); return nil })
		_, err := runSession(t, w, site, map[string]maintenance.Plugin{"note": note}, "ncn-w001", "ncn-w002")
		require.ErrorAs(t, err, new(*ncn.SelfTargetError))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.Equal(t, []string{"ncn-w002"}, done)
	})
}
