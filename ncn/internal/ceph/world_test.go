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

// A row is the outcome after a change to a healthy world.
type row struct {
	name    string
	change  change
	want    lifecycle.Kind
	effects string
}

type question = func(OSDDestroyer, context.Context) error

// runRows asks in the world of each row. Each command then fails in turn, and the response must be
// that error.
func runRows(t *testing.T, ask question, base change, rows []row) {
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, base, r.change)
				err := ask(w.OSDDestroyer, w.run.Context(t.Context()))
				require.Equal(t, r.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, r.effects, strings.Join(w.effects, ", "))
				for at := 1; at <= w.calls.Count && !w.skipsFaults && r.want != lifecycle.Timeout; at++ {
					faulty := newWorld(t, base, r.change)
					faulty.calls.FailAt = at
					err := ask(faulty.OSDDestroyer, faulty.run.Context(t.Context()))
					require.ErrorIs(t, err, stub.Fault, "command %d", at)
				}
			})
		})
	}
}

func askStep(newStep func(OSDDestroyer) lifecycle.Step) question {
	return func(d OSDDestroyer, ctx context.Context) error { return stub.Step(ctx, newStep(d)) }
}

// world has the hosts s0 to s3, each with the OSD of its number, and a pool with three copies. The
// plan destroys osd.0 of s0, and s1 responds for Ceph. Unlike in package fakes, no report follows
// from another, so that a row can break a single condition.
type world struct {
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

func newWorld(t *testing.T, changes ...change) *world {
	w := &world{
		group: placementGroup{State: "active+undersized+degraded", Acting: []int{1, 2}},
		devices: []disk.Device{
			{Name: "sda", Type: "disk", Serial: "a", Size: 1, Mountpoint: "/"},
			{Name: "sdb", Type: "disk", Serial: "b", Size: 1, Mountpoint: "/"},
			osdDisk(),
		},
		outputs: map[string]string{"osds": "lv " + ownTags, "ceph-empty": "empty\n", "ceph-key": "key"},
	}
	for id := range 4 {
		w.hosts = append(w.hosts, cephNode{ID: -2 - id, Name: fmt.Sprint("s", id), Type: "host"})
		osdOn(id)(w)
	}
	inventory := lifecycle.StaticInventory{
		{Name: "s0", Role: lifecycle.Storage}, {Name: "w1", Role: lifecycle.Worker},
		{Name: "s1", Role: lifecycle.Storage},
	}
	m := machine.Machine{
		Node: inventory[0], Exec: w, UUID: "planned", BootID: "planned",
		SitePollInterval: time.Hour, Timeouts: step.Timeouts{Services: time.Minute},
	}
	w.Host = Host{
		Client: Client{Inventory: inventory, Exec: w}, Machine: m,
		Destroyed: &OSDs{FSID: "ours", All: []int{0}, In: []int{0}},
	}
	layout := disk.Layout{SystemMounts: []string{"/"}}
	selection, err := disk.SelectForWipe(w.devices, lifecycle.Storage, layout)
	require.NoError(t, err)
	w.Wiper = disk.Wiper{Machine: m, Layout: layout, Selection: selection}
	all(reports(), status("OK", "osds 0", "up"), all(changes...))(w)
	return w
}

func (w *world) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if n.Name == w.hanging {
		<-ctx.Done()
		return lifecycle.Result{}, ctx.Err()
	}
	if n.Name == w.unreachable {
		return lifecycle.Result{}, lifecycle.Unavailable
	}
	if err := w.calls.Next(); err != nil {
		return lifecycle.Result{}, err
	}
	script := strings.TrimPrefix(c.Name, "ncn.")
	out, isRead := w.outputs[script]
	if out = cmp.Or(out, w.render(script)); out == "" && !isRead {
		w.effects = append(w.effects, strings.TrimSpace(script+" "+strings.Join(c.Args, " ")))
	}
	return lifecycle.Result{Stdout: []byte(out)}, nil
}

func (*world) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*world) JumpHostBootIDs(context.Context) []string                    { return nil }

func (w *world) render(script string) (out string) {
	encode := func(v any) string { text, _ := json.Marshal(v); return string(text) }
	switch script {
	case "ceph-osds":
		out = "ours\n" + `{"nodes":` + encode(append(w.hosts, w.osds...)) + `} [{"size":1},{"size":3}]`
	case "ceph-groups":
		out = groupsReport(true, encode(w.group), fmt.Sprint(w.unfound))
	case "disks":
		out = `{"blockdevices":` + encode(w.devices) + "}\n"
		for _, device := range w.devices {
			device.Walk(func(d *disk.Device) { out += "signature " + d.Name + " " + d.Signature + "\n" })
		}
	}
	return out
}

func groupsReport(isReady bool, groups, unfound string) string {
	return fmt.Sprintf(`{"pg_ready":%t,"pg_stats":[%s]}
		{"pg_map":{"pg_stats_sum":{"stat_sum":{"num_objects_unfound":%s}}}}`, isReady, groups, unfound)
}

type change = func(*world)

func all(changes ...change) change {
	return func(w *world) {
		for _, c := range changes {
			if c != nil {
				c(w)
			}
		}
	}
}

func output(script, text string) change { return func(w *world) { w.outputs[script] = text } }

// reports adds lines to the node's report of itself.
func reports(lines ...string) change {
	return output("inspect", "uuid planned\nboot planned\n"+strings.Join(lines, "\n"))
}

func status(health string, lines ...string) change {
	return output("ceph-status", "health HEALTH_"+health+"\n"+strings.Join(lines, "\n")+"\n")
}

// osdOn adds an OSD with the next ID.
func osdOn(host int) change {
	return func(w *world) {
		w.hosts[host].Children = append(w.hosts[host].Children, len(w.osds))
		w.osds = append(w.osds, cephNode{ID: len(w.osds), Type: "osd", Status: "up", Weight: 1, Size: 100})
	}
}

func group(state string, acting ...int) change {
	return func(w *world) { w.group = placementGroup{State: state, Acting: acting} }
}

func failed(step string) change {
	return func(w *world) { w.run.Failed = map[string]lifecycle.Kind{step: lifecycle.Unknown} }
}

func after(steps ...string) change {
	return func(w *world) { w.run.Done = append(w.run.Done, steps...) }
}

func osdIs(id int, state string) change { return func(w *world) { w.osds[id].Status = state } }
func markedOut(id int) change           { return func(w *world) { w.osds[id].Weight = 0 } }

func unreachable(w *world)           { w.unreachable = "s0" }
func unreachableAtPlanning(w *world) { w.Host.Machine.BootID = "" }
func needsRestore(w *world)          { w.Host.NeedsRestore = true }
func keepsOSDs(w *world)             { w.Host.Destroyed = nil }
func reducesRedundancy(w *world)     { w.Host.Destroyed.ReducesRedundancy = true }
func erasedDisk(w *world) {
	w.devices[2].Signature, w.devices[2].Children, w.outputs["osds"] = "", nil, ""
}
func begun(w *world)    { w.run.Begun = true }
func dryRun(w *world)   { w.run.Dry = true }
func canceled(w *world) { w.run.Canceled = true }

// skipFaults is for a check that takes a failed probe for a node that is down.
func skipFaults(w *world) { w.skipsFaults = true }
