package ncn_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func acceptOutlet() ncn.Option { return ncn.Accept("outlet", "the cables are checked") }

// useOutlet connects the node's entry to an outlet that feeds the named machine.
func (n *kubeadmNode) useOutlet(feeds string) *powerStrip {
	strip := &powerStrip{machine: swappedBMCs{n.w.Power(), power.BMC{Host: n.w.Machine(feeds).BMC()}}, state: power.On}
	n.m.PutNetworkFirst()
	n.site.Power, n.site.NetworkFirst = strip, true
	return strip
}

func (n *kubeadmNode) forecast(spec ncn.Spec) ncn.NodeForecast {
	f, err := readForecast(n.Context(), n.site, spec)
	require.NoError(n, err)
	return f.Nodes[0]
}

// withoutUUID hides the UUIDs of a controller.
type withoutUUID struct{ power.Controller }

func (withoutUUID) SystemUUID(context.Context, power.BMC) (string, error) { return "", nil }

// deniedPower denies the commands for which denies is true.
type deniedPower struct {
	power.Controller
	denies func(power.Action) bool
}

func (c deniedPower) Do(ctx context.Context, bmc power.BMC, a power.Action) error {
	if c.denies(a) {
		return lifecycle.Denied.Errorf("the account may only read")
	}
	return c.Controller.Do(ctx, bmc, a)
}

func TestWrongBMCAddressIsRefusedAtPlanning(t *testing.T) {
	for _, fault := range []string{"duplicate", "duplicate without UUID", "swapped"} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			nodes, err := n.w.Nodes(n.Context())
			require.NoError(n, err)
			own := &nodes[slices.IndexFunc(nodes, func(node lifecycle.Node) bool { return node.Name == n.name })]
			other := &nodes[slices.IndexFunc(nodes, func(node lifecycle.Node) bool { return node.Name == "worker3" })]
			own.BMC = other.BMC
			switch fault {
			case "swapped":
				other.BMC = n.m.BMC()
			case "duplicate without UUID":
				n.site.Power = withoutUUID{n.site.Power}
			}
			n.site.Inventory = lifecycle.StaticInventory(nodes)
			require.ErrorIs(n, n.rebuild(acceptOutlet()), lifecycle.Precondition, fault)
			require.ErrorIs(n, ncn.Reboot(n.Context(), n.host()), lifecycle.Precondition, fault)
			require.ErrorIs(n, ncn.PowerOff(n.Context(), n.host(), ncn.Force("test")), lifecycle.Precondition, fault)
			require.Empty(n, n.w.Calls(), fault)
		})
	}
}

func TestChassisMayShareItsAddress(t *testing.T) {
	withWorkerBMC(t, func(t *testing.T, w *fakes.Cluster, m *fakes.Machine) {
		site, boot := w.Site(), m.BootID()
		nodes, err := w.Nodes(t.Context())
		require.NoError(t, err)
		chassis := chassisBMC{Controller: site.Power, hosts: map[string]string{}}
		for i, node := range nodes {
			chassis.hosts[node.XName], nodes[i].BMC = node.BMC, "chassis"
		}
		site.Inventory, site.Power = lifecycle.StaticInventory(nodes), chassis
		plans, err := site.Plan(t.Context(), ncn.Spec{Op: ncn.OpPowerOff, Hosts: []string{m.Name()}, Force: "test"})
		require.NoError(t, err)
		require.Len(t, plans, 1)
		require.Equal(t, boot, m.BootID())
	})
}

// chassisBMC selects a machine by the name of its BMC, as redfish.Config.Systems does.
type chassisBMC struct {
	power.Controller
	hosts map[string]string // by xname
}

func (c chassisBMC) SystemUUID(ctx context.Context, bmc power.BMC) (string, error) {
	return power.SystemUUID(ctx, c.Controller, power.BMC{Host: c.hosts[bmc.Name+"n0"]})
}

func TestBMCWithoutUUIDWorksAndIsReported(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.False(n, n.forecast(n.spec()).PowerNotVerified)
		n.site.Power = withoutUUID{n.site.Power}
		require.True(n, n.forecast(n.spec()).PowerNotVerified)
		require.NoError(n, n.rebuild())
		n.requireInService(2)
	})
}

func TestOutletIsLeftAloneIfACommandCanRestartTheNode(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		strip, boot := n.useOutlet("worker3"), n.m.BootID()
		require.False(n, n.forecast(n.spec()).PowerNotVerified)
		require.NoError(n, ncn.Reboot(n.Context(), n.host()))
		require.NotEqual(n, boot, n.m.BootID())
		require.NoError(n, n.rebuild())
		n.requireInService(2)
		require.Zero(n, strip.cutAt)
	})
}

func TestCutByOutletNeedsConsent(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.useOutlet(n.name)
		n.site.Installer = &flagInstaller{w: n.w}
		require.ErrorIs(n, n.rebuild(n.acceptDataDisk()), lifecycle.Precondition)
		require.Empty(n, n.w.Calls())

		spec := n.spec()
		spec.Consent = accepting(n.name, dataDiskOf(n.m), "outlet")
		require.True(n, n.forecast(spec).PowerNotVerified)
		require.NoError(n, n.rebuild(n.acceptDataDisk(), acceptOutlet()))
		n.requireInService(2)
	})
}

func TestCutThatHitsAnotherNodeIsUndoneAndEndsTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Kubeadm: true, Workers: 3}) // unchecked: a machine without a run loses power
		n := &kubeadmNode{T: t, w: w, site: w.Site(), m: w.Machine("worker2"), name: "worker2"}
		n.useOutlet("worker3")
		installer := &flagInstaller{w: w}
		n.site.Installer = installer
		require.ErrorIs(t, n.rebuild(n.acceptDataDisk(), acceptOutlet()), lifecycle.Precondition)
		time.Sleep(time.Hour)
		require.True(t, w.Machine("worker3").IsUp())
		require.Empty(t, installer.order.ID, "the node was not armed")
		_, isRegistered := w.Kubernetes().Node(n.name)
		require.True(t, isRegistered)
	})
}

func TestReadOnlyOutletIsFoundBeforeTheHalt(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		boot := n.m.BootID()
		n.site.Power = deniedPower{n.useOutlet(n.name), func(a power.Action) bool { return a != power.ActionSoftOff }}
		n.site.Installer = &flagInstaller{w: n.w}
		require.ErrorIs(n, n.rebuild(n.acceptDataDisk(), acceptOutlet()), lifecycle.Denied)
		require.True(n, n.m.IsUp())
		require.Equal(n, boot, n.m.BootID())
	})
}

func TestOnlyADeniedPowerOnLeavesTheNodeIntact(t *testing.T) {
	for _, losesFirst := range []bool{false, true} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.site.Installer = &flagInstaller{w: n.w}
			n.afterStep("arm", func(lifecycle.Event) {
				sent := 0
				n.w.OnCall(func(c fakes.Call) error {
					if c.Op != fakes.PowerSet {
						return nil
					}
					if sent++; losesFirst && sent == 1 {
						return lifecycle.Unknown.Errorf("no answer")
					}
					return lifecycle.Denied.Errorf("the account may only read")
				}, nil)
			})
			require.ErrorIs(n, n.rebuild(n.acceptDataDisk()), lifecycle.Denied)
			states, err := n.site.NodeStates(n.Context(), n.name)
			require.NoError(n, err)
			want := map[bool]ncn.Op{false: ncn.OpPowerOn, true: ncn.OpRebuild}[losesFirst]
			require.Equal(n, want, states[0].Problems[0].Repair)

			n.w.OnCall(nil, nil)
			require.NoError(n, ncn.PowerOn(n.Context(), n.host()))
			time.Sleep(time.Hour)
			require.NoError(n, n.rebuild(n.acceptDataDisk()))
			require.Equal(n, 2, n.m.Generation())
		})
	}
}

func TestNoPowerOnIsAdvisedForAnOutletThatIsOn(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.useOutlet(n.name)
		n.m.PowerOff()
		time.Sleep(time.Hour)
		require.Error(n, n.startJob())
		status, err := newJobService(n.site).Get(n.Context(), "job", job.WithSteps)
		require.NoError(n, err)
		require.NotEmpty(n, status.Advice)
		require.False(n, slices.ContainsFunc(status.Advice, func(a job.Advice) bool {
			return a.Remedy == job.RemedySubmit
		}))
	})
}
