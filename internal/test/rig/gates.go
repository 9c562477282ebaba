package rig

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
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

func WithAllRoles(t *testing.T, name string, f func(*testing.T, *fakes.Cluster, *ncn.Site)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 4, Storage: 4})
			f(t, w, w.Site())
		})
	})
}

func BMCOfNode(w *fakes.Cluster, node string) power.BMC {
	return power.BMC{Host: w.Machine(node).BMC()}
}

func RequireNotErased(t *testing.T, w *fakes.Cluster, node string) {
	t.Helper()
	require.False(t, slices.ContainsFunc(w.Calls(), func(c fakes.Call) bool {
		return c.Host == node && (c.Name == "ncn.wipe-start" || c.Op == fakes.PowerSet || c.Op == fakes.EtcdChange)
	}))
	boot, err := w.Power().BootOverride(t.Context(), BMCOfNode(w, node))
	require.NoError(t, err)
	require.NotEqual(t, power.PXE, boot.Device)
}

func CutPower(w *fakes.Cluster, node string) {
	_ = power.TurnOff(fakes.AllowUnsafe(context.Background()), w.Power(), power.BMC{Host: w.Machine(node).BMC()})
}

const (
	Worker      = "ncn-w002"
	Master      = "ncn-m002"
	StorageNode = "ncn-s002"
)

// DrainByHand drains a node without a run, as an administrator would.
func DrainByHand(t *testing.T, w *fakes.Cluster, h ncn.Host) ncn.Host {
	t.Helper()
	require.NoError(t, kube.Drain(t.Context(), w.Kube(), h.Name, kube.WithPolicy(kube.Policy{EmptyDir: true})))
	return h
}

func ArmByHand(t *testing.T, w *fakes.Cluster, node string) {
	t.Helper()
	w.AllowArmed(node)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), w.BSS(), w.Machine(node).XName()))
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

// ForEachNode runs a test for each of the nodes, in a cluster with three nodes of each role.
func ForEachNode(t *testing.T, test func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string), nodes ...string) {
	for _, node := range nodes {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
				test(t, w, w.Site(), node)
			})
		})
	}
}

func RoleByName(node string) lifecycle.Role {
	return map[byte]lifecycle.Role{'w': ncn.Worker, 'm': ncn.Master, 's': ncn.Storage}[node[4]]
}

func NeighbourOf(node string) string { return strings.Replace(node, "2", "3", 1) }

func IsCordoned(w *fakes.Cluster, node string) bool {
	n, _ := w.Kubernetes().Node(node)
	return n.Unschedulable
}

// MeasureMinimum returns the lowest value of measure while f runs, and for ten minutes after it.
func MeasureMinimum(w *fakes.Cluster, measure func() int, f func()) int {
	done := make(chan struct{})
	go func() { defer close(done); f(); time.Sleep(10 * time.Minute) }()
	for low := measure(); ; low = min(low, measure()) {
		select {
		case <-done:
			return low
		case <-time.After(2 * time.Second):
			w.RunDueTimers()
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
