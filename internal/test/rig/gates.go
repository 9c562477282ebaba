package rig

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// TriedOverrides is the number of writes to the boot override before a rebuild erases the node.
const TriedOverrides = 4

const UnnamedImage = "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee" // its name in IMS tells no role

func BMCOfNode(cluster *fakes.Cluster, node string) power.BMC {
	return power.BMC{Host: cluster.Machine(node).BMC()}
}

func RequireNotErased(t *testing.T, cluster *fakes.Cluster, node string) {
	t.Helper()
	require.False(t, slices.ContainsFunc(cluster.Calls(), func(c fakes.Call) bool {
		return c.Host == node && (c.Name == "ncn.wipe-start" || c.Op == fakes.PowerSet || c.Op == fakes.EtcdChange)
	}))
	boot, err := cluster.Power().BootOverride(t.Context(), BMCOfNode(cluster, node))
	require.NoError(t, err)
	require.NotEqual(t, power.PXE, boot.Device)
}

func CutPower(cluster *fakes.Cluster, node string) {
	_ = power.TurnOff(
		fakes.AllowUnsafe(context.Background()),
		cluster.Power(),
		power.BMC{Host: cluster.Machine(node).BMC()},
	)
}

const (
	Worker      = "ncn-w002"
	Master      = "ncn-m002"
	StorageNode = "ncn-s002"
)

// DrainByHand drains a node without a run, as an administrator would.
func DrainByHand(t *testing.T, cluster *fakes.Cluster, h ncn.Host) ncn.Host {
	t.Helper()
	require.NoError(t, kube.Drain(t.Context(), cluster.Kube(), h.Name, kube.WithPolicy(kube.Policy{EmptyDir: true})))
	return h
}

func ArmByHand(t *testing.T, cluster *fakes.Cluster, node string) {
	t.Helper()
	cluster.AllowArmed(node)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), cluster.BSS(), cluster.Machine(node).XName()))
}

// StopOpAfter returns a run that is open after the step.
func StopOpAfter(t *testing.T, step string, operation Operation, h ncn.Host, opts ...ncn.Option) (run string) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	err := operation(ctx, WithObserver(h, func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			run = e.Run
			stop()
		}
	}), opts...)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	return run
}

func RoleByName(node string) lifecycle.Role {
	return map[byte]lifecycle.Role{'w': ncn.Worker, 'm': ncn.Master, 's': ncn.Storage}[node[4]]
}

func NeighbourOf(node string) string { return strings.Replace(node, "2", "3", 1) }

func IsCordoned(cluster *fakes.Cluster, node string) bool {
	n, _ := cluster.Kubernetes().Node(node)
	return n.Unschedulable
}

// MeasureMinimum returns the lowest value of measure while f runs, and for ten minutes after it.
func MeasureMinimum(cluster *fakes.Cluster, measure func() int, f func()) int {
	done := make(chan struct{})
	go func() { defer close(done); f(); time.Sleep(10 * time.Minute) }()
	for low := measure(); ; low = min(low, measure()) {
		select {
		case <-done:
			return low
		case <-time.After(2 * time.Second):
			cluster.RunDueTimers()
		}
	}
}

// Operation is the type of functions such as ncn.Reboot.
type Operation = func(context.Context, ncn.Host, ...ncn.Option) error

func RunRebootJob(ctx context.Context, site *ncn.Site, width int, hosts ...string) error {
	return NewJobService(site).Run(ctx, ncn.Spec{
		Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: width},
	})
}
