package rig

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const (
	GoodImageID = "11111111-1111-4111-8111-111111111111"
	BadImageID  = "22222222-2222-4222-8222-222222222222"
	HalfAYear   = 180 * 24 * time.Hour
)

func OwnFixedSteps(steps []lifecycle.Step, final ...lifecycle.Step) OwnWork {
	return OwnWork{OnSteps: func(ncn.Task, json.RawMessage) (_, _ []lifecycle.Step) { return steps, final }}
}

func KubeNode(t *testing.T, k memkube.Admin, name string) kube.Node {
	n, ok := k.Node(name)
	require.True(t, ok, "%s is not in Kubernetes", name)
	return n
}

func TurnOff(t *testing.T, cluster *fakes.Cluster, node string) {
	require.NoError(
		t,
		power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), power.BMC{Host: cluster.Machine(node).BMC()}),
	)
}

// TurnOn turns a node on, and waits until it is up.
func TurnOn(t *testing.T, cluster *fakes.Cluster, node string) {
	require.NoError(t, power.TurnOn(t.Context(), cluster.Power(), power.BMC{Host: cluster.Machine(node).BMC()}))
	time.Sleep(time.Hour)
}

// RequireMasters checks that etcd has one healthy member for each master.
func RequireMasters(t *testing.T, cluster *fakes.Cluster, names ...string) {
	t.Helper()
	members, err := cluster.Etcd().Members(t.Context())
	require.NoError(t, err)
	var got []string
	for _, m := range members {
		require.True(t, m.Healthy, "%s: %s", m, m.Reason)
		got = append(got, m.Name)
	}
	require.ElementsMatch(t, names, got)
}

func FirstMaster(t *testing.T, cluster *fakes.Cluster) any {
	first, _ := bss.GetMetaData(GetBSSEntry(t, cluster, bss.Global), "first-master-hostname")
	return first
}

func NewThreeMasterCluster(t *testing.T) *fakes.Cluster {
	return fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 1})
}

// ImpatientSite returns a site whose operations give up soon if they have to wait for their turn.
func ImpatientSite(cluster *fakes.Cluster) *ncn.Site {
	site := cluster.Site()
	site.Limits.DisruptionDeadline = time.Second
	return site
}

const Month = 30 * 24 * time.Hour

func RebuildSpec(hosts ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.AnyRole}
}

// InstallByHand arms and boots a node without this package, and accepts its new host key.
func InstallByHand(t *testing.T, cluster *fakes.Cluster, node string) {
	ctx, m := t.Context(), cluster.Machine(node)
	ArmByHand(t, cluster, node)
	TurnOff(t, cluster, node)
	require.NoError(
		t,
		power.SetBoot(ctx, cluster.Power(), BMCOfNode(cluster, node), power.Boot{Device: power.PXE, EFI: true}),
	)
	TurnOn(t, cluster, node)
	cluster.RunDueTimers()
	require.NoError(t, bss.DisarmDiskWipe(ctx, cluster.BSS(), m.XName()))
	keeper := cluster.Exec()
	require.NoError(t, keeper.SetHostKeys(ctx, lifecycle.Node{Name: node}, []string{m.PublicHostKey()}))
}

func RepairsOf(t *testing.T, site *ncn.Site, host string) []ncn.Problem {
	t.Helper()
	states, err := site.NodeStates(t.Context(), host)
	require.NoError(t, err)
	return states[0].Problems
}

// WriteDocsPackage writes a documentation package to a file, and returns its path.
func WriteDocsPackage(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "docs-csm-latest.noarch.rpm")
	require.NoError(t, os.WriteFile(file, fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch"), 0o600))
	return file
}

func IsArmed(t *testing.T, cluster *fakes.Cluster, node string) bool {
	e, err := cluster.BSS().Get(t.Context(), cluster.Machine(node).XName())
	require.NoError(t, err)
	return bss.IsDiskWipeArmed(e)
}

func CountCalls(cluster *fakes.Cluster, op fakes.Op, detail string) int {
	n := 0
	for _, c := range cluster.Calls() {
		if c.Op == op && (detail == "" || c.Detail == detail || c.Name == detail) {
			n++
		}
	}
	return n
}

// PlanAndRunRebuild plans the rebuild of ncn-w001, calls between, and runs the plan.
func PlanAndRunRebuild(
	ctx context.Context, cluster *fakes.Cluster, site *ncn.Site, between func(), opts ...lifecycle.Option,
) error {
	image, _ := cluster.Release().NextImages()
	p, err := PlanHost(ctx, site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker, WithImage(image))
	if err != nil {
		return err
	}
	if between != nil {
		between()
	}
	return engine.Run(ctx, p, append([]lifecycle.Option{engine.WithJournal(cluster.Journal())}, opts...)...)
}

func ChangeDisks(c *fakes.Cluster, change func([]*blockdev.Device) []*blockdev.Device) func() {
	return func() { c.Machine("ncn-w001").ChangeDisks(change) }
}

func AppendExtraDisk(disks []*blockdev.Device) []*blockdev.Device {
	return append(disks, &blockdev.Device{
		Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x5000c500a1b2c3d4",
	})
}

// RebuildCanceledAfter runs a rebuild that is canceled when the step is done. Without a step, the
// restore fails.
func RebuildCanceledAfter(t *testing.T, cluster *fakes.Cluster, host string, role lifecycle.Role, step string) error {
	t.Helper()
	site := cluster.Site()
	p, err := PlanHost(t.Context(), site.Host(host), ncn.OpRebuild, role)
	require.NoError(t, err)
	if step == "" {
		cluster.Fail(fakes.Exec.Command("ncn.restore"), lifecycle.Denied)
	}
	err = RunPlan(t.Context(), site, p, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			_ = cluster.Journal().Signal(t.Context(), p.ID,
				journal.Request{Action: journal.ActionCancel, Actor: "ops", Time: time.Now()})
		}
	}))
	require.Error(t, err)
	time.Sleep(time.Hour)
	return err
}

// RequireUnmetCondition is for a refusal that may come before or after the run's first change.
func RequireUnmetCondition(t *testing.T, err error) {
	t.Helper()
	want := lifecycle.Incomplete
	if lifecycle.StateOf(err) == lifecycle.StateRefused {
		want = lifecycle.Precondition
	}
	require.ErrorIs(t, err, want)
}

// PlainSite has no Cray service, no BMC and no client of etcd.
func PlainSite(cluster *fakes.Cluster) *ncn.Site {
	return &ncn.Site{Inventory: cluster, Exec: cluster.Exec(), Kube: cluster.Kube(), Journal: cluster.Journal()}
}

// CancelOpAfter cancels a single-node operation after a step, and returns the run when the node has
// had time to boot.
func CancelOpAfter(
	t *testing.T, cluster *fakes.Cluster, step string, op ncn.Op, h ncn.Host, opts ...ncn.Option,
) (run string, err error) {
	p, err := PlanHost(t.Context(), h, op, opts...)
	require.NoError(t, err)
	err = RunPlan(t.Context(), cluster.Site(), p, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			require.NoError(t, cluster.Journal().Signal(t.Context(), p.ID,
				journal.Request{Action: journal.ActionCancel, Actor: "boss", Time: time.Now()}))
		}
	}))
	time.Sleep(time.Hour)
	return p.ID, err
}

func ListOSDs(cluster *fakes.Cluster) []string {
	m := cluster.Machine("ncn-s001")
	return []string{
		fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg"),
		fakeaccess.MachineOf(m).ProbeSignature("/dev/sdh"),
	}
}

func RequireNoCall(t *testing.T, cluster *fakes.Cluster, name string) {
	t.Helper()
	require.Zero(t, CountCalls(cluster, fakes.Exec, name), name)
}

// StartOutageAfterWipe makes the calls to one service fail for a time, from the wipe on.
func StartOutageAfterWipe(cluster *fakes.Cluster, service string, d time.Duration) {
	var end atomic.Pointer[time.Time]
	cluster.OnCall(func(c fakes.Call) error {
		if until := end.Load(); until != nil && strings.HasPrefix(string(c.Op), service) && time.Now().Before(*until) {
			return lifecycle.Unavailable.Errorf("%s is down", service)
		}
		if c.Name == "ncn.wipe-start" {
			end.Store(new(time.Now().Add(d)))
		}
		return nil
	}, nil)
}

// FailTestDuringDisruption breaks a test once, when the node's run begins to wait for the boot. The
// function replaces the cluster's hooks.
func FailTestDuringDisruption(cluster *fakes.Cluster, node, title string) {
	fail := sync.OnceFunc(func() { cluster.FailGossTest(node, title) })
	cluster.OnCall(func(c fakes.Call) error {
		if c.By.Target == node && c.By.Step == "boot" {
			fail()
		}
		return nil
	}, nil)
}

// RecordWaits returns a host whose operations append their wait messages to list.
func RecordWaits(h ncn.Host, list *[]string) ncn.Host {
	return WithObserver(h, func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait && e.Step != "" {
			*list = append(*list, e.Detail)
		}
	})
}

func ReadFile(t *testing.T, cluster *fakes.Cluster, name string) string {
	data, err := cluster.Machine("ncn-w001").ReadFile(name)
	require.NoError(t, err)
	return string(data)
}

func GetBSSEntry(t *testing.T, cluster *fakes.Cluster, host string) bss.Entry {
	e, err := cluster.BSS().Get(t.Context(), host)
	require.NoError(t, err)
	return e
}

// SignaturesOf returns the signature that a probe finds on each device.
func SignaturesOf(cluster *fakes.Cluster) map[string]string {
	all := map[string]string{}
	for _, d := range fakeaccess.MachineOf(cluster.Machine("ncn-w001")).ListDevices("") {
		all[d.Name] = d.Signature
	}
	return all
}
