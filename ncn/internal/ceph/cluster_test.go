package ceph

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const (
	passes  lifecycle.Kind = ""
	refused                = lifecycle.Precondition
)

// A testCase changes a healthy cluster, and states the expected outcome of an operation.
type testCase struct {
	name        string
	given       change
	want        lifecycle.Kind
	wantScripts string // the modifying scripts that must run, with their arguments, separated by ", "
}

type operation = func(OSDDestroyer, context.Context) error

// runCases runs the operation for each case, in a cluster with the changes common and given. It
// then repeats the case with each command failing in turn, and requires that error to be returned.
func runCases(t *testing.T, run operation, tests []testCase, common ...change) {
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newStubCluster(t, all(common...), tt.given)

				err := run(cluster.OSDDestroyer, cluster.run.Context(t.Context()))

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, tt.wantScripts, strings.Join(cluster.effects, ", "))

				if cluster.skipsFaults || tt.want == lifecycle.Timeout {
					return
				}
				for at := 1; at <= cluster.calls.Count; at++ {
					faulty := newStubCluster(t, all(common...), tt.given)
					faulty.calls.FailAt = at
					err := run(faulty.OSDDestroyer, faulty.run.Context(t.Context()))
					require.ErrorIs(t, err, stub.Fault, "command %d", at)
				}
			})
		})
	}
}

func runStep(newStep func(OSDDestroyer) lifecycle.Step) operation {
	return func(d OSDDestroyer, ctx context.Context) error { return stub.Step(ctx, newStep(d)) }
}

// stubCluster has the hosts s0 to s3, each with the OSD of its number, and a pool with three
// copies. The plan destroys osd.0 on s0, and Ceph commands run on s1. Unlike in package fakes, the
// reports are independent of each other, so that a test case can break a single condition.
type stubCluster struct {
	OSDDestroyer
	run         stub.Run
	calls       stub.Calls
	skipsFaults bool

	hosts, osds []cephNode
	group       placementGroup
	unfound     int
	devices     []disk.Device
	unreachable string
	hanging     string
	outputs     map[string]string // by script
	effects     []string          // the other scripts, with their arguments
}

const ownTags = "ceph.cluster_fsid=ours,ceph.osd_id=0"

func osdDisk() disk.Device {
	return disk.Device{
		Name: "sdc", Type: "disk", Serial: "c", Size: 2, Signature: "LVM2_member", Owner: []string{"ceph"},
		Children: []disk.Device{{Name: "lv", Type: "lvm", Signature: "ceph_bluestore"}},
	}
}

func newStubCluster(t *testing.T, changes ...change) *stubCluster {
	c := &stubCluster{
		group: placementGroup{State: "active+undersized+degraded", Acting: []int{1, 2}},
		devices: []disk.Device{
			{Name: "sda", Type: "disk", Serial: "a", Size: 1, Mountpoint: "/"},
			{Name: "sdb", Type: "disk", Serial: "b", Size: 1, Mountpoint: "/"},
			osdDisk(),
		},
		outputs: map[string]string{"osds": "lv " + ownTags, "ceph-empty": "empty\n", "ceph-key": "key"},
	}
	for id := range 4 {
		c.hosts = append(c.hosts, cephNode{ID: -2 - id, Name: fmt.Sprint("s", id), Type: "host"})
		extraOSDOn(id)(c)
	}

	inventory := lifecycle.StaticInventory{
		{Name: "s0", Role: lifecycle.Storage}, {Name: "w1", Role: lifecycle.Worker},
		{Name: "s1", Role: lifecycle.Storage},
	}
	m := machine.Machine{
		Node: inventory[0], Exec: c, UUID: "planned", BootID: "planned",
		SitePollInterval: time.Hour, Timeouts: step.Timeouts{Services: time.Minute},
	}
	c.Host = Host{
		Client: Client{Inventory: inventory, Exec: c}, Machine: m,
		Destroyed: &OSDs{FSID: "ours", All: []int{0}, In: []int{0}},
	}

	layout := disk.Layout{SystemMounts: []string{"/"}}
	selection, err := disk.SelectForWipe(c.devices, lifecycle.Storage, layout)
	require.NoError(t, err)
	c.Wiper = disk.Wiper{Machine: m, Layout: layout, Selection: selection}

	all(nodeReports(), cephHealth("OK", "osds 0", "up"), all(changes...))(c)
	return c
}

func (c *stubCluster) Run(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if n.Name == c.hanging {
		<-ctx.Done()
		return lifecycle.Result{}, ctx.Err()
	}
	if n.Name == c.unreachable {
		return lifecycle.Result{}, lifecycle.Unavailable
	}
	if err := c.calls.Next(); err != nil {
		return lifecycle.Result{}, err
	}

	script := strings.TrimPrefix(cmd.Name, "ncn.")
	out, isRead := c.outputs[script]
	if out = cmp.Or(out, c.render(script)); out == "" && !isRead {
		c.effects = append(c.effects, strings.TrimSpace(script+" "+strings.Join(cmd.Args, " ")))
	}
	return lifecycle.Result{Stdout: []byte(out)}, nil
}

func (*stubCluster) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*stubCluster) JumpHostBootIDs(context.Context) []string                    { return nil }

// render returns the output of the scripts that report the cluster's fields, and "" for the others.
func (c *stubCluster) render(script string) (out string) {
	encode := func(v any) string { text, _ := json.Marshal(v); return string(text) }
	switch script {
	case "ceph-osds":
		out = "ours\n" + `{"nodes":` + encode(append(c.hosts, c.osds...)) + `} [{"size":1},{"size":3}]`
	case "ceph-groups":
		out = groupsReport(managerReady, encode(c.group), fmt.Sprint(c.unfound))
	case "disks":
		out = `{"blockdevices":` + encode(c.devices) + "}\n"
		for _, device := range c.devices {
			device.Walk(func(d *disk.Device) { out += "signature " + d.Name + " " + d.Signature + "\n" })
		}
	}
	return out
}

const managerReady, managerNotReady = true, false

func groupsReport(isReady bool, groups, unfound string) string {
	return fmt.Sprintf(`{"pg_ready":%t,"pg_stats":[%s]}
		{"pg_map":{"pg_stats_sum":{"stat_sum":{"num_objects_unfound":%s}}}}`, isReady, groups, unfound)
}

type change = func(*stubCluster)

func all(changes ...change) change {
	return func(c *stubCluster) {
		for _, apply := range changes {
			if apply != nil {
				apply(c)
			}
		}
	}
}

func scriptPrints(script, text string) change {
	return func(c *stubCluster) { c.outputs[script] = text }
}

// nodeReports adds lines to the output of inspect.sh on s0.
func nodeReports(lines ...string) change {
	return scriptPrints("inspect", "uuid planned\nboot planned\n"+strings.Join(lines, "\n"))
}

// cephHealth sets the output of ceph-status.sh: the cluster's health, and one line per fact about
// s0.
func cephHealth(health string, lines ...string) change {
	return scriptPrints("ceph-status", "health HEALTH_"+health+"\n"+strings.Join(lines, "\n")+"\n")
}

// extraOSDOn adds an OSD with the next ID.
func extraOSDOn(host int) change {
	return func(c *stubCluster) {
		c.hosts[host].Children = append(c.hosts[host].Children, len(c.osds))
		c.osds = append(c.osds, cephNode{ID: len(c.osds), Type: "osd", Status: "up", Weight: 1, Size: 100})
	}
}

// pgState sets the state and the acting OSDs of the only placement group.
func pgState(state string, acting ...int) change {
	return func(c *stubCluster) { c.group = placementGroup{State: state, Acting: acting} }
}

// stepFailed makes a step fail with an unknown outcome, so it may have had its effect.
func stepFailed(step string) change {
	return func(c *stubCluster) { c.run.Failed = map[string]lifecycle.Kind{step: lifecycle.Unknown} }
}

func stepsDone(steps ...string) change {
	return func(c *stubCluster) { c.run.Done = append(c.run.Done, steps...) }
}

func osdIs(id int, state string) change { return func(c *stubCluster) { c.osds[id].Status = state } }
func osdMarkedOut(id int) change        { return func(c *stubCluster) { c.osds[id].Weight = 0 } }

func unreachable(c *stubCluster)           { c.unreachable = "s0" }
func unreachableAtPlanning(c *stubCluster) { c.Host.Machine.BootID = "" }
func needsRestore(c *stubCluster)          { c.Host.NeedsRestore = true }
func keepsOSDs(c *stubCluster)             { c.Host.Destroyed = nil }
func reducesRedundancy(c *stubCluster)     { c.Host.Destroyed.ReducesRedundancy = true }
func erasedDisk(c *stubCluster) {
	c.devices[2].Signature, c.devices[2].Children, c.outputs["osds"] = "", nil, ""
}

func stepBegun(c *stubCluster) { c.run.Begun = true }
func dryRun(c *stubCluster)    { c.run.Dry = true }
func canceled(c *stubCluster)  { c.run.Canceled = true }

// skipFaults turns off fault injection, for a check that treats a failed probe as a dead node.
func skipFaults(c *stubCluster) { c.skipsFaults = true }
