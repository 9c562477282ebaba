package ceph

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestOnlyPlannedOSDsAreDrained(t *testing.T) {
	const out = "ceph-osd out 0"
	busy := output("ceph-empty", "Error EBUSY")
	lost := all(reducesRedundancy, osdIs(0, "down"))
	runRows(t, askStep(OSDDestroyer.DrainStep), nil, []row{
		{"healthy", nil, passes, out},
		{"no OSDs", all(erasedDisk, busy, func(w *world) { w.Host.Destroyed.All = nil }), passes, ""},
		{"a new OSD", output("osds", "lv ceph.cluster_fsid=ours,ceph.osd_id=7"), refused, ""},
		{"another disk", func(w *world) { w.devices[2].Serial = "new" }, refused, ""},
		{"another boot", reports("boot later"), refused, ""},
		{"a dead node", all(unreachableAtPlanning, unreachable), passes, out},
		{"a dead node responds", all(unreachableAtPlanning, skipFaults), refused, ""},
		{"another owner has the run", func(w *world) { w.run.LeaseErr = lifecycle.Conflict }, lifecycle.Conflict, ""},
		{"the data never move", busy, lifecycle.Timeout, out},
		{"the wait is canceled", all(busy, canceled), lifecycle.Canceled, out},
		{"a lost OSD", lost, passes, ""},
		{"a lost OSD runs", reducesRedundancy, refused, ""},
		{"the node of a lost OSD responds", all(lost, unreachableAtPlanning, skipFaults), refused, ""},
	})
}

func TestOnlyEmptyOSDsAreSafeToDestroy(t *testing.T) {
	runRows(t, OSDDestroyer.CheckSafeToDestroy, nil, []row{
		{"empty", nil, passes, ""},
		{"busy", output("ceph-empty", "Error EBUSY: not empty"), refused, ""},
		{"no message", output("ceph-empty", "\n"), refused, ""},
		{"Ceph cannot tell", output("ceph-empty", "Error EAGAIN"), lifecycle.Unavailable, ""},
		{"a dry run", dryRun, lifecycle.NotYet, ""},
	})
}

func TestLostOSDsAreGivenUpOnlyIfTheDataSurvive(t *testing.T) {
	const clean = `{"state":"active+clean","acting":[1,2,3]}`
	rows := []row{
		{"two copies", nil, passes, ""},
		{"the OSD is destroyed", osdIs(0, "destroyed"), passes, ""},
		{"the OSD runs", osdIs(0, "up"), refused, ""},
		{"the OSD has no known state", osdIs(0, ""), refused, ""},
		{"a new OSD", all(osdOn(0), osdIs(4, "down")), refused, ""},
		{"an object is unfound", func(w *world) { w.unfound = 1 }, refused, ""},
		{"a group is not active", group("undersized+degraded", 1, 2), refused, ""},
		{"a group is backfilled", group("active+remapped+backfilling", 1, 2), passes, ""},
		{"a group relies on the OSD", group("active+clean", 0, 1, 2), refused, ""},
		{"a group relies on another dead OSD", all(group("active", 1, 2, 3), osdIs(3, "down")), refused, ""},
		{"a group is missing a shard", group("active+degraded", missingShard, 1, 2), passes, ""},
		{"one copy is left", group("active+degraded", 1), refused, ""},
		{"both copies are on one host", all(osdOn(1), group("active+degraded", 1, 4)), refused, ""},
		{"a pool wants only one copy", group("active+clean", 1), passes, ""},
		{"no copy", group("active+clean"), refused, ""},
		{"an unreadable list", output("ceph-groups", "[] {}"), refused, ""},
		{"the manager is not ready", output("ceph-groups", groupsReport(false, clean, "0")), lifecycle.Unavailable, ""},
		{"no groups", output("ceph-groups", groupsReport(true, "", "0")), lifecycle.Unavailable, ""},
		{"no sums", output("ceph-groups", groupsReport(true, clean, "null")), lifecycle.Unavailable, ""},
	}
	for _, state := range []string{"recovering", "recovery_wait", "stale", "inconsistent", "incomplete", "peering"} {
		rows = append(rows, row{"a group is " + state, group("active+"+state, 1, 2), refused, ""})
	}
	runRows(t, OSDDestroyer.CheckSafeToDestroy, all(reducesRedundancy, osdIs(0, "down")), rows)
}

func TestNodeMustBeTurnedOffByTheRun(t *testing.T) {
	for name, tt := range map[string]struct {
		isOff, hasBegun, isDone bool
		want                    lifecycle.Kind
	}{
		"on":             {},
		"turned off":     {isOff: true, hasBegun: true, isDone: true},
		"off beforehand": {isOff: true, want: refused},
	} {
		w := newWorld(t, func(w *world) { w.run.Begun = tt.hasBegun })
		w.IsOff = func(context.Context) (bool, error) { return tt.isOff, nil }
		isDone, err := w.WasTurnedOffByRun(w.run.Context(t.Context()))
		require.Equal(t, tt.want, lifecycle.KindOf(err), name)
		require.Equal(t, tt.isDone, isDone, name)
	}
}

func TestOnlyErasedOSDsArePurged(t *testing.T) {
	const purge = "ceph-osd purge 0"
	runRows(t, askStep(OSDDestroyer.PurgeStep), nil, []row{
		{"erased", output("osds", "root"), passes, purge},
		{"replaced", output("osds", "lv ceph.cluster_fsid=ours,ceph.osd_id=7"), passes, purge},
		{"not erased", nil, refused, ""},
		{"another machine", all(erasedDisk, reports("uuid other")), refused, ""},
		{"a dry run", dryRun, lifecycle.NotYet, ""},
	})
}

func TestFilesOfNewOSDsAreKept(t *testing.T) {
	runRows(t, askStep(OSDDestroyer.RemoveOSDFilesStep), status("OK", "osds"), []row{
		{"no OSDs", nil, passes, "osds-remove-files ours 0"},
		{"a new OSD", status("OK", "osds 0"), passes, ""},
		{"another machine", reports("uuid other"), refused, ""},
	})
}

func TestOnlySurvivingOSDsAreMarkedIn(t *testing.T) {
	oneWasOut := func(w *world) { w.Host.Destroyed.All = []int{0, 4} }
	runRows(t, askStep(OSDDestroyer.MarkSurvivingOSDsInStep), oneWasOut, []row{
		{"not drained", nil, passes, ""},
		{"half drained", failed("osds-drain"), passes, "ceph-osd in 0"},
		{"wiped", after("osds-drain", "wipe"), passes, ""},
		{"perhaps booted", all(after("osds-drain"), failed("power-on")), passes, ""},
	})
}
