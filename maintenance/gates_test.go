package maintenance_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func TestSessionWaitsForAHostThatItsPluginRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		cycle := pluginFromFunc("firmware", func(ctx context.Context, host string) error {
			return power.Cycle(ctx, cluster.Power(), power.BMC{Host: cluster.Machine(host).BMC()})
		})
		site := siteWithPlugins(cluster, cycle)

		mostDown, err := runSession(t, cluster, site, defaultWorkflow, "ncn-w001", "ncn-w002", "ncn-w003")

		require.NoError(t, err)
		require.Equal(t, 1, mostDown)
	})
}

// The script returns before its host goes down, and the next action needs the host.
func TestSessionWaitsForAHostThatItsPluginRestarts(t *testing.T) {
	tests := map[string][]string{
		"workers": {"ncn-w001", "ncn-w002"},
		"masters": {"ncn-m002", "ncn-m003"},
	}

	for role, hosts := range tests {
		t.Run(role, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newTestCluster(t, nineNodes())
				site := cluster.Site()
				boots := map[string]bool{}
				for _, name := range []string{"bios", "firmware"} {
					script := ncn.Script{Run: "flash && systemctl reboot"}
					site.Actions = append(site.Actions, newPlugin(name, ncn.Drained, script))
					cluster.HandleCommand("action."+name,
						func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
							boots[m.BootID()] = true
							m.Reboot()
							return nil
						})
				}

				mostDown, err := runSession(t, cluster, site, defaultWorkflow, hosts...)

				require.NoError(t, err)
				require.Equal(t, 1, mostDown)
				require.Len(t, boots, 4, "two actions on two hosts, each in its own boot")
			})
		})
	}
}

func TestSessionRebootsAllMasters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		mostDown, err := runSession(t, cluster, cluster.Site(), "reboot", "ncn-m002", "ncn-m003", "ncn-m001")

		require.NoError(t, err)
		require.Equal(t, 1, mostDown)
	})
}

func TestSessionOnAControlPlaneWithoutBSS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		site := &ncn.Site{
			Inventory: cluster,
			Exec:      cluster.Exec(),
			Kube:      cluster.Kube(),
			Etcd:      cluster.Etcd(),
			Journal:   cluster.Journal(),
		}
		site.Actions = []ncn.Action{pluginFromFunc("firmware", func(_ context.Context, host string) error {
			cluster.Machine(host).Reboot()
			return nil
		})}

		mostDown, err := runSession(t, cluster, site, defaultWorkflow, "ncn-m002", "ncn-m001")

		require.NoError(t, err)
		require.Equal(t, 1, mostDown)
	})
}

func TestSessionChecksGateBeforeEachAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		ran := false
		first := pluginFromFunc("first", func(context.Context, string) error {
			cluster.Machine("ncn-m003").Crash()
			return nil
		})
		second := pluginFromFunc("second", func(context.Context, string) error { ran = true; return nil })

		_, err := runSession(t, cluster, siteWithPlugins(cluster, first, second), defaultWorkflow, "ncn-m002")

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.False(t, ran)
	})
}

// Only three operations check a host both before and after its actions.
func TestSessionRefusesOperationsWithoutGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 2})
		for _, op := range ncn.Ops() {
			service := cluster.newSessionService(canceledContext(), cluster.Journal())
			service.Workflows = map[string]ncn.Spec{"op": {Op: op, Role: ncn.Worker}}
			session := sessionForAllWorkers(t)
			session.Workflow = "op"

			_, err := service.jobs().Preview(ctx, session)

			if op == ncn.OpMaintain || op == ncn.OpReboot || op == ncn.OpRebuild {
				require.NoError(t, err, op)
			} else {
				require.ErrorIs(t, err, lifecycle.Invalid, op)
			}
		}
	})
}

// Masters take turns despite MaxConcurrent. The cluster's invariants would detect a lost quorum.
func TestSessionOfWidthTwoOnMasters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Masters: 3, Workers: 1})
		service := cluster.newSessionService(ctx, cluster.Journal())
		service.MaxConcurrent = 2
		session := sessionForAllWorkers(t)
		session.Hosts = []string{"ncn-m002", "ncn-m003"}

		require.NoError(t, service.jobs().Run(ctx, session))
	})
}

// The safety checks look up built-in steps by ID, and must not mistake a plug-in for one.
func TestPluginNamesDoNotSteerTheGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		nothing := func(context.Context, string) error { return nil }
		site := siteWithPlugins(cluster, pluginFromFunc("lock", nothing), pluginFromFunc("patch", nothing))

		_, err := runSession(t, cluster, site, defaultWorkflow, "ncn-w001")

		require.NoError(t, err)
	})
}

func TestFailedMaintenanceScriptKeepsTheCordon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		cluster.HandleCommand("action.firmware", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return &lifecycle.ExitError{Status: 1}
		})
		site := siteWithPlugins(cluster, newPlugin("firmware", ncn.Drained, ncn.Script{Run: "flash"}))

		_, err := runSession(t, cluster, site, defaultWorkflow, "ncn-w002")

		require.ErrorIs(t, err, lifecycle.Internal)
		cluster.requireCordoned(t, "ncn-w002")
	})
}

func TestHostStaysCordonedAfterAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newTestCluster(t, nineNodes())
		lost := pluginFromFunc("firmware", func(context.Context, string) error { return lifecycle.Unknown })

		_, err := runSession(t, cluster, siteWithPlugins(cluster, lost), defaultWorkflow, "ncn-w001")

		require.ErrorIs(t, err, lifecycle.Unknown)
		cluster.requireCordoned(t, "ncn-w001")
	})
}
