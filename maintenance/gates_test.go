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
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// runSession runs a session of width 1 with all the plug-ins, and returns the largest number of
// machines that were down at once, during the session or right after it.
func runSession(
	t *testing.T, w *fakes.Cluster, site *ncn.Site, plugins map[string]maintenance.Plugin, hosts ...string,
) (mostDown int, err error) {
	jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{Site: site, Plugins: plugins}))
	m := maintenance.Session{
		Hosts: hosts, State: "MAINTENANCE", Workflow: "default", StartAt: maintenance.Time{Time: time.Now()},
	}
	for name := range plugins {
		m.Actions = append(m.Actions, maintenance.Action{Plugin: name, Type: maintenance.ActionHost})
	}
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

func pluginFromFunc(do func(ctx context.Context, host string) error) maintenance.Plugin {
	return maintenance.Plugin{Steps: func(task maintenance.Task) ([]lifecycle.Step, error) {
		return []lifecycle.Step{{
			ID: task.Action.Plugin, Effect: lifecycle.Idempotent,
			Do: func(ctx context.Context) error { return do(ctx, task.Host.Name) },
		}}, nil
	}}
}

func onNineNodes(t *testing.T, test func(*testing.T, *fakes.Cluster)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3}))
	})
}

func TestSessionWaitsForAHostThatItsPluginRestarted(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		cycle := pluginFromFunc(func(ctx context.Context, host string) error {
			return power.Cycle(ctx, w.Power(), power.BMC{Host: w.Machine(host).BMC()})
		})
		down, err := runSession(t, w, w.Site(), map[string]maintenance.Plugin{"firmware": cycle}, "ncn-w001",
			"ncn-w002", "ncn-w003")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

// The script returns before its host goes down, and the next action needs the host.
func TestSessionWaitsForAHostThatItsPluginRestarts(t *testing.T) {
	for _, hosts := range [][]string{{"ncn-w001", "ncn-w002"}, {"ncn-m002", "ncn-m003"}} {
		onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
			plugins, boots := map[string]maintenance.Plugin{}, map[string]bool{}
			for _, name := range []string{"bios", "firmware"} {
				plugins[name] = maintenance.Command("flash && systemctl reboot", "")
				w.HandleCommand("maintenance."+name,
					func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
						boots[m.BootID()] = true
						m.Reboot()
						return nil
					})
			}
			down, err := runSession(t, w, w.Site(), plugins, hosts...)
			require.NoError(t, err)
			require.Equal(t, 1, down)
			require.Len(t, boots, 4)
		})
	}
}

func TestSessionRebootsAllMasters(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		plugins := map[string]maintenance.Plugin{"reboot": maintenance.Operation(ncn.Spec{Op: ncn.OpReboot})}
		down, err := runSession(t, w, w.Site(), plugins, "ncn-m002", "ncn-m003", "ncn-m001")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

func TestSessionOnAControlPlaneWithoutBSS(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		site := &ncn.Site{Inventory: w, Exec: w.Exec(), Kube: w.Kube(), Etcd: w.Etcd(), Journal: w.Journal()}
		restart := pluginFromFunc(func(_ context.Context, host string) error { w.Machine(host).Reboot(); return nil })
		down, err := runSession(t, w, site, map[string]maintenance.Plugin{"firmware": restart}, "ncn-m002", "ncn-m001")
		require.NoError(t, err)
		require.Equal(t, 1, down)
	})
}

func TestSessionChecksGateBeforeEachAction(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		ran := false
		_, err := runSession(t, w, w.Site(), map[string]maintenance.Plugin{
			"first": pluginFromFunc(func(context.Context, string) error {
				return power.TurnOff(t.Context(), w.Power(), power.BMC{Host: w.Machine("ncn-m003").BMC()})
			}),
			"second": pluginFromFunc(func(context.Context, string) error { ran = true; return nil }),
		}, "ncn-m002")
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.False(t, ran)
	})
}

func TestSessionWithRebootAndRebuildIsRefusedOrDone(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		down, err := runSession(t, w, w.Site(), map[string]maintenance.Plugin{
			"reboot":  maintenance.Operation(ncn.Spec{Op: ncn.OpReboot}),
			"rebuild": maintenance.Operation(ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker}),
		}, "ncn-w001")
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.Zero(t, down)
	})
}

// Actions must run between the gates, which only three operations have.
func TestSessionRefusesOperationsWithoutGates(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
		for _, op := range ncn.Ops() {
			m, spec := s.newSessionService(canceledContext(), s.Journal()), ncn.Spec{Op: op, Role: ncn.Worker}
			m.Workflows, m.Plugins["op"] = map[string]ncn.Spec{"op": spec}, maintenance.Operation(spec)
			for _, change := range []string{`{"workflow": "op"}`, `{"actions": [{"plugin": "op", "type": "host"}]}`} {
				session := mustParseSession(t, twoHosts)
				require.NoError(t, session.Merge([]byte(change)))
				if _, err := m.jobs().Preview(ctx, session); op == ncn.OpMaintain || op == ncn.OpReboot ||
					op == ncn.OpRebuild {
					require.NoError(t, err, op)
				} else {
					require.ErrorIs(t, err, lifecycle.Invalid, op)
				}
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
		nothing := pluginFromFunc(func(context.Context, string) error { return nil })
		_, err := runSession(t, w, w.Site(), map[string]maintenance.Plugin{"lock": nothing, "patch": nothing},
			"ncn-w001")
		require.NoError(t, err)
	})
}

func TestHostStaysCordonedAfterAnUnknownOutcome(t *testing.T) {
	onNineNodes(t, func(t *testing.T, w *fakes.Cluster) {
		lost := pluginFromFunc(func(context.Context, string) error { return lifecycle.Unknown })
		_, err := runSession(t, w, w.Site(), map[string]maintenance.Plugin{"firmware": lost}, "ncn-w001")
		require.Error(t, err)
		n, _ := w.Kubernetes().Node("ncn-w001")
		require.True(t, n.Unschedulable)
	})
}
