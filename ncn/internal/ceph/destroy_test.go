package ceph

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestOnlyPlannedOSDsAreDrained(t *testing.T) {
	const out = "ceph-osd out 0"
	busy := scriptPrints("ceph-empty", "Error EBUSY")
	lost := all(reducesRedundancy, osdIs(0, "down"))

	tests := []testCase{
		{name: "healthy", want: passes, wantScripts: out},
		{
			name:  "no OSDs",
			given: all(erasedDisk, busy, func(c *stubCluster) { c.Host.Destroyed.All = nil }),
			want:  passes,
		},
		{name: "a new OSD", given: scriptPrints("osds", "lv ceph.cluster_fsid=ours,ceph.osd_id=7"), want: refused},
		{name: "another disk", given: func(c *stubCluster) { c.devices[2].Serial = "new" }, want: refused},
		{name: "another boot", given: nodeReports("boot later"), want: refused},
		{name: "a dead node", given: all(unreachableAtPlanning, unreachable), want: passes, wantScripts: out},
		{name: "a dead node responds", given: all(unreachableAtPlanning, skipFaults), want: refused},
		{
			name:  "another owner has the run",
			given: func(c *stubCluster) { c.run.LeaseErr = lifecycle.Conflict },
			want:  lifecycle.Conflict,
		},
		{name: "the data never move", given: busy, want: lifecycle.Timeout, wantScripts: out},
		{name: "the wait is canceled", given: all(busy, canceled), want: lifecycle.Canceled, wantScripts: out},
		{name: "a lost OSD", given: lost, want: passes},
		{name: "a lost OSD runs", given: reducesRedundancy, want: refused},
		{name: "the node of a lost OSD responds", given: all(lost, unreachableAtPlanning, skipFaults), want: refused},
	}
	runCases(t, runStep(OSDDestroyer.DrainStep), tests)
}

func TestOnlyEmptyOSDsAreSafeToDestroy(t *testing.T) {
	tests := []testCase{
		{name: "empty", want: passes},
		{name: "busy", given: scriptPrints("ceph-empty", "Error EBUSY: not empty"), want: refused},
		{name: "no message", given: scriptPrints("ceph-empty", "\n"), want: refused},
		{name: "Ceph cannot tell", given: scriptPrints("ceph-empty", "Error EAGAIN"), want: lifecycle.Unavailable},
		{name: "a dry run", given: dryRun, want: lifecycle.NotYet},
	}
	runCases(t, OSDDestroyer.CheckSafeToDestroy, tests)
}

func TestLostOSDsAreGivenUpOnlyIfTheDataSurvive(t *testing.T) {
	const clean = `{"state":"active+clean","acting":[1,2,3]}`
	tests := []testCase{
		{name: "two copies", want: passes},
		{name: "the OSD is destroyed", given: osdIs(0, "destroyed"), want: passes},
		{name: "the OSD runs", given: osdIs(0, "up"), want: refused},
		{name: "the OSD has no known state", given: osdIs(0, ""), want: refused},
		{name: "a new OSD", given: all(extraOSDOn(0), osdIs(4, "down")), want: refused},
		{name: "an object is unfound", given: func(c *stubCluster) { c.unfound = 1 }, want: refused},
		{name: "a group is not active", given: pgState("undersized+degraded", 1, 2), want: refused},
		{name: "a group is backfilled", given: pgState("active+remapped+backfilling", 1, 2), want: passes},
		{name: "a group relies on the OSD", given: pgState("active+clean", 0, 1, 2), want: refused},
		{
			name:  "a group relies on another dead OSD",
			given: all(pgState("active", 1, 2, 3), osdIs(3, "down")),
			want:  refused,
		},
		{name: "a group is missing a shard", given: pgState("active+degraded", missingShard, 1, 2), want: passes},
		{name: "one copy is left", given: pgState("active+degraded", 1), want: refused},
		{
			name:  "both copies are on one host",
			given: all(extraOSDOn(1), pgState("active+degraded", 1, 4)),
			want:  refused,
		},
		{name: "a pool wants only one copy", given: pgState("active+clean", 1), want: passes},
		{name: "no copy", given: pgState("active+clean"), want: refused},
		{name: "an unreadable list", given: scriptPrints("ceph-groups", "[] {}"), want: refused},
		{
			name:  "the manager is not ready",
			given: scriptPrints("ceph-groups", groupsReport(managerNotReady, clean, "0")),
			want:  lifecycle.Unavailable,
		},
		{
			name:  "no groups",
			given: scriptPrints("ceph-groups", groupsReport(managerReady, "", "0")),
			want:  lifecycle.Unavailable,
		},
		{
			name:  "no sums",
			given: scriptPrints("ceph-groups", groupsReport(managerReady, clean, "null")),
			want:  lifecycle.Unavailable,
		},
	}
	for _, state := range []string{"recovering", "recovery_wait", "stale", "inconsistent", "incomplete", "peering"} {
		given := pgState("active+"+state, 1, 2)
		tests = append(tests, testCase{name: "a group is " + state, given: given, want: refused})
	}

	runCases(t, OSDDestroyer.CheckSafeToDestroy, tests, reducesRedundancy, osdIs(0, "down"))
}

func TestNodeMustBeTurnedOffByTheRun(t *testing.T) {
	tests := map[string]struct {
		isOff, hasBegun, isDone bool
		want                    lifecycle.Kind
	}{
		"on":             {},
		"turned off":     {isOff: true, hasBegun: true, isDone: true},
		"off beforehand": {isOff: true, want: refused},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := newStubCluster(t, func(c *stubCluster) { c.run.Begun = tt.hasBegun })
			c.IsOff = func(context.Context) (bool, error) { return tt.isOff, nil }

			isDone, err := c.WasTurnedOffByRun(c.run.Context(t.Context()))

			require.Equal(t, tt.want, lifecycle.KindOf(err))
			require.Equal(t, tt.isDone, isDone)
		})
	}
}

func TestOnlyErasedOSDsArePurged(t *testing.T) {
	const purge = "ceph-osd purge 0"

	tests := []testCase{
		{name: "erased", given: scriptPrints("osds", "root"), want: passes, wantScripts: purge},
		{
			name:        "replaced",
			given:       scriptPrints("osds", "lv ceph.cluster_fsid=ours,ceph.osd_id=7"),
			want:        passes,
			wantScripts: purge,
		},
		{name: "not erased", want: refused},
		{name: "another machine", given: all(erasedDisk, nodeReports("uuid other")), want: refused},
		{name: "a dry run", given: dryRun, want: lifecycle.NotYet},
	}
	runCases(t, runStep(OSDDestroyer.PurgeStep), tests)
}

func TestFilesOfNewOSDsAreKept(t *testing.T) {
	inAllCases := cephHealth("OK", "osds")
	tests := []testCase{
		{name: "no OSDs", want: passes, wantScripts: "osds-remove-files ours 0"},
		{name: "a new OSD", given: cephHealth("OK", "osds 0"), want: passes},
		{name: "another machine", given: nodeReports("uuid other"), want: refused},
	}
	runCases(t, runStep(OSDDestroyer.RemoveOSDFilesStep), tests, inAllCases)
}

func TestOnlySurvivingOSDsAreMarkedIn(t *testing.T) {
	oneWasOut := func(c *stubCluster) { c.Host.Destroyed.All = []int{0, 4} }

	inAllCases := oneWasOut
	tests := []testCase{
		{name: "not drained", want: passes},
		{name: "half drained", given: stepFailed("osds-drain"), want: passes, wantScripts: "ceph-osd in 0"},
		{name: "wiped", given: stepsDone("osds-drain", "wipe"), want: passes},
		{name: "perhaps booted", given: all(stepsDone("osds-drain"), stepFailed("power-on")), want: passes},
	}
	runCases(t, runStep(OSDDestroyer.MarkSurvivingOSDsInStep), tests, inAllCases)
}
