package maintenance_test

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// newSession returns a session that is due, and names the plug-ins for each host.
func newSession(workflow string, plugins []ncn.Action, hosts ...string) maintenance.Session {
	m := maintenance.Session{
		Hosts: hosts, State: "MAINTENANCE", Workflow: workflow, StartAt: maintenance.Time{Time: time.Unix(1, 0)},
	}
	for _, p := range plugins {
		m.Actions = append(m.Actions, maintenance.Action{Plugin: p.Name, Type: maintenance.ActionHost})
	}
	return m
}

// runSession runs a session of width 1 with all actions of the site, and returns the largest number
// of machines that were down at once, during the session or right after it.
func runSession(
	t *testing.T, w *fakes.Cluster, site *ncn.Site, workflow string, hosts ...string,
) (mostDown int, err error) {
	jobs := newJobs(site)
	m := newSession(workflow, site.Actions, hosts...)
	done := make(chan error, 1)
	go func() { err := jobs.Run(t.Context(), m); time.Sleep(time.Minute); done <- err }()
	for {
		select {
		case err := <-done:
			return mostDown, err
		case <-time.After(2 * time.Second):
			mostDown = max(mostDown, len(slices.DeleteFunc(w.Machines(), (*fakes.Machine).IsUp)))
		}
	}
}

func pluginFromFunc(name string, do func(ctx context.Context, host string) error) ncn.Action {
	return newPlugin(name, ncn.Drained, ncn.Func(func(ctx context.Context, t ncn.Task) error {
		return do(ctx, t.Node.Name)
	}))
}

func siteWithPlugins(w *fakes.Cluster, plugins ...ncn.Action) *ncn.Site {
	site := w.Site()
	site.Actions = plugins
	return site
}

func onNineNodes(t *testing.T, test func(*testing.T, *fakes.Cluster)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3}))
	})
}

func TestSessionWaitsForAHostThatItsPluginRestarted(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		cycle := pluginFromFunc("firmware", func(ctx context.Context, host string) error {
			return power.Cycle(ctx, w.Power(), power.BMC{Host: w.Machine(host).BMC()})
		})
		down, err := runSession(t, w, siteWithPlugins(w, cycle), "default", "ncn-w001", "ncn-w002", "ncn-w003")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

// The script returns before its host goes down, and the next action needs the host.
func TestSessionWaitsForAHostThatItsPluginRestarts(t *testing.T) {
	for _, hosts := range [][]string{{"ncn-w001", "ncn-w002"}, {"ncn-m002", "ncn-m003"}} {
		onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
			site, boots := w.Site(), map[string]bool{}
			for _, name := range []string{"bios", "firmware"} {
				script := ncn.Script{Run: "flash && systemctl reboot"}
				site.Actions = append(site.Actions, newPlugin(name, ncn.Drained, script))
				w.HandleCommand("action."+name,
					func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
						boots[m.BootID()] = true
						m.Reboot()
						return nil
					})
			}
			down, err := runSession(t, w, site, "default", hosts...)
			require.NoError(t, err)
			require.Equal(t, 1, down)
			require.Len(t, boots, 4)
		})
	}
}

func TestSessionRebootsAllMasters(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		down, err := runSession(t, w, w.Site(), "reboot", "ncn-m002", "ncn-m003", "ncn-m001")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

func TestSessionOnAControlPlaneWithoutBSS(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		site := &ncn.Site{Inventory: w, Exec: w.Exec(), Kube: w.Kube(), Etcd: w.Etcd(), Journal: w.Journal()}
		site.Actions = []ncn.Action{pluginFromFunc("firmware", func(_ context.Context, host string) error {
			w.Machine(host).Reboot()
			return nil
		})}
		down, err := runSession(t, w, site, "default", "ncn-m002", "ncn-m001")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

func TestSessionChecksGateBeforeEachAction(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		ran := false
		first := pluginFromFunc("first", func(context.Context, string) error {
			w.Machine("ncn-m003").Crash()
			return nil
		})
		second := pluginFromFunc("second", func(context.Context, string) error { ran = true; return nil })
		_, err := runSession(t, w, siteWithPlugins(w, first, second), "default", "ncn-m002")
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.False(t, ran)
	})
}

// Actions must run between the gates, which only three operations have.
func TestSessionRefusesOperationsWithoutGates(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
		for _, op := range ncn.Ops() {
			m := s.newSessionService(canceledContext(), s.Journal())
			m.Workflows = map[string]ncn.Spec{"op": {Op: op, Role: ncn.Worker}}
			session := mustParseSession(t, twoHosts)
			session.Workflow = "op"
			_, err := m.jobs().Preview(ctx, session)
			if op == ncn.OpMaintain || op == ncn.OpReboot || op == ncn.OpRebuild {
				require.NoError(t, err, op)
			} else {
				require.ErrorIs(t, err, lifecycle.Invalid, op)
			}
		}
	})
}

func TestSessionOfWidthTwoOnMasters(t *testing.T) {
	runInSynctest(t, fakes.Layout{Masters: 3, Workers: 1}, func(ctx context.Context, t *testing.T, s *testCluster) {
		m, session := s.newSessionService(ctx, s.Journal()), mustParseSession(t, twoHosts)
		m.MaxConcurrent, session.Hosts = 2, []string{"ncn-m002", "ncn-m003"}
		require.NoError(t, m.jobs().Run(ctx, session))
	})
}

// The gates look their own steps up by ID, also steps that a worker's run does not have.
func TestPluginNamesDoNotSteerTheGates(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		nothing := func(context.Context, string) error { return nil }
		site := siteWithPlugins(w, pluginFromFunc("lock", nothing), pluginFromFunc("patch", nothing))
		_, err := runSession(t, w, site, "default", "ncn-w001")
		require.NoError(t, err)
	})
}

func TestFailedMaintenanceScriptKeepsTheCordon(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		w.HandleCommand("action.firmware", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return &lifecycle.ExitError{Status: 1}
		})
		site := siteWithPlugins(w, newPlugin("firmware", ncn.Drained, ncn.Script{Run: "flash"}))
		_, err := runSession(t, w, site, "default", "ncn-w002")
		require.ErrorIs(t, err, lifecycle.Internal)
		newTestCluster(w).assertCordoned(t, "ncn-w002")
	})
}

func TestHostStaysCordonedAfterAnUnknownOutcome(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		lost := pluginFromFunc("firmware", func(context.Context, string) error { return lifecycle.Unknown })
		_, err := runSession(t, w, siteWithPlugins(w, lost), "default", "ncn-w001")
		require.Error(t, err)
		n, _ := w.Kubernetes().Node("ncn-w001")
		require.True(t, n.Unschedulable)
	})
}
