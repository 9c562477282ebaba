package ceph

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
)

// The node under test is s0, with osd.0, in a healthy cluster of four hosts. A case lists what
// differs from that, and the modifying scripts that must run: none, unless wantScripts is set.

func TestHostStatusClaimsOnlyWhatCephReports(t *testing.T) {
	acceptsWarnings := func(c *stubCluster) { c.Host.Client.AcceptsWarnings = true }
	tests := map[string]struct {
		change change
		want   HostStatus
	}{
		"no output":           {scriptPrints("ceph-status", ""), HostStatus{}},
		"healthy":             {cephHealth("OK", "osds 0 4"), HostStatus{Healthy: true, OSDs: 2}},
		"words in a warning":  {cephHealth("WARN noout up stoppable"), HostStatus{OnlyWarns: true}},
		"an accepted warning": {all(acceptsWarnings, cephHealth("WARN")), HostStatus{Healthy: true, OnlyWarns: true}},
		"an error":            {all(acceptsWarnings, cephHealth("ERR")), HostStatus{}},
		"stoppable":           {cephHealth("WARN", "stoppable"), HostStatus{OnlyWarns: true, OKToStop: true}},
		"blamed":              {cephHealth("WARN", "blamed"), HostStatus{OnlyWarns: true, InHealthCheck: true}},
		"crashed":             {cephHealth("WARN", "crashed"), HostStatus{OnlyWarns: true, Crashed: true}},
		"noout":               {cephHealth("WARN", "noout"), HostStatus{OnlyWarns: true, NoOut: true}},
		"up":                  {cephHealth("WARN", "up"), HostStatus{OnlyWarns: true, Up: true}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := newStubCluster(t, tt.change).Host.Client.HostStatus(t.Context(), "s0")

			require.NoError(t, err)
			got.Summary = ""
			require.Equal(t, tt.want, got)
		})
	}
}

func TestCephIsQueriedOnlyThroughAnotherStorageNode(t *testing.T) {
	check := func(d OSDDestroyer, ctx context.Context) error {
		_, err := d.Host.Client.HostStatus(ctx, "s0")
		return err
	}
	storageNodes := func(names ...string) change {
		var nodes lifecycle.StaticInventory
		for _, name := range names {
			nodes = append(nodes, lifecycle.Node{Name: name, Role: lifecycle.Storage})
		}
		return func(c *stubCluster) { c.Host.Client.Inventory = nodes }
	}

	inAllCases := func(c *stubCluster) { c.unreachable = "s1" }
	tests := []testCase{
		{name: "the other node is unreachable", want: lifecycle.Unavailable},
		{name: "a third node responds", given: storageNodes("s0", "s1", "s2"), want: passes},
		{name: "the other node hangs", given: func(c *stubCluster) { c.hanging = "s1" }, want: lifecycle.Unavailable},
		{name: "no other node", given: storageNodes("s0"), want: refused},
	}
	runCases(t, check, tests, inAllCases)
}

// Ceph is stopped only if the disruption check passes, and the node has not rebooted since
// planning.
func TestCephStopsOnlyBehindAnOpenGate(t *testing.T) {
	stopStep := func(checkErr error) operation {
		check := func(context.Context) error { return checkErr }
		return runStep(func(d OSDDestroyer) lifecycle.Step {
			return d.Host.SetNooutAndStopSteps(check)[1] // the first step sets noout
		})
	}

	tests := []testCase{
		{name: "the check passes", want: passes, wantScripts: "ceph-service disable"},
		{name: "another boot", given: nodeReports("boot later"), want: refused},
	}
	runCases(t, stopStep(nil), tests)

	runCases(t, stopStep(refused), []testCase{{
		name: "the check fails",
		want: refused,
	}})
}

func TestNodeMustStillBeStopped(t *testing.T) {
	check := func(d OSDDestroyer, ctx context.Context) error { return d.Host.CheckStopped(ctx) }

	inAllCases := cephHealth("WARN", "noout")
	tests := []testCase{
		{name: "stopped", want: passes},
		{name: "Ceph runs", given: nodeReports("ceph running"), want: refused},
		{name: "the flag is gone", given: cephHealth("WARN"), want: refused},
	}
	runCases(t, check, tests, inAllCases)
}

func TestNodeMustStillBeWiped(t *testing.T) {
	check := func(d OSDDestroyer, ctx context.Context) error { return d.Host.CheckStillWiped(ctx) }

	tests := []testCase{
		{name: "wiped", given: nodeReports("wiped run"), want: passes},
		{name: "installed", want: refused},
		{name: "Ceph runs", given: nodeReports("wiped run", "ceph running"), want: refused},
		{name: "turned off by the run", given: all(stepsDone("power-off"), unreachable), want: passes},
	}
	runCases(t, check, tests)
}

// The cleanup of a failed run restarts Ceph unless the node may have lost its files. It clears
// noout even then, so that Ceph can recover without the node.
func TestCephRestartsOnlyOnAnIntactNode(t *testing.T) {
	const clearNoout, restart = "ceph-noout unset s0", "ceph-service enable, ceph-noout unset s0"
	stopped := stepsDone("ceph-noout", "ceph-stop")
	cleanUp := runStep(func(d OSDDestroyer) lifecycle.Step { return d.Host.RestartAndClearNooutStep() })

	tests := []testCase{
		{name: "untouched", want: passes},
		{name: "stopped", given: stopped, want: passes, wantScripts: restart},
		{
			name:        "perhaps stopped",
			given:       all(stepsDone("ceph-noout"), stepFailed("ceph-stop")),
			want:        passes,
			wantScripts: restart,
		},
		{
			name:        "returned",
			given:       all(stopped, stepsDone("wipe", "ceph-return")),
			want:        passes,
			wantScripts: clearNoout,
		},
		{name: "finished", given: all(stopped, stepsDone("ceph-return", "ceph-noout-clear")), want: passes},
		{name: "unreachable", given: all(stopped, unreachable), want: refused, wantScripts: clearNoout},
		{
			name:        "wiped by the run",
			given:       all(stopped, stepsDone("wipe"), keepsOSDs),
			want:        refused,
			wantScripts: clearNoout,
		},
		{
			name:        "wiped by its own report",
			given:       all(stopped, nodeReports("wiped run")),
			want:        refused,
			wantScripts: clearNoout,
		},
		{name: "without its files", given: all(stopped, needsRestore), want: refused, wantScripts: clearNoout},
		{
			name:        "perhaps booted armed",
			given:       all(stopped, stepFailed("power-on")),
			want:        refused,
			wantScripts: clearNoout,
		},
		{
			name:        "booted with its disks",
			given:       all(stopped, stepsDone("power-on"), keepsOSDs),
			want:        passes,
			wantScripts: restart,
		},
	}
	runCases(t, cleanUp, tests, skipFaults)

	cleanUpWipe := runStep(func(d OSDDestroyer) lifecycle.Step { return d.Host.RestartUnlessWipedStep() })

	tests = []testCase{
		{name: "perhaps flagged", given: stepFailed("ceph-noout"), want: passes, wantScripts: clearNoout},
		{name: "meant to stay wiped", given: all(stopped, stepsDone("wipe")), want: passes},
	}
	runCases(t, cleanUpWipe, tests)
}

func TestNodeRejoinsOnlyWithAllDaemonsAndCopies(t *testing.T) {
	const deploy = "authorize key, ceph-return s0"
	rejoin := func(d OSDDestroyer, ctx context.Context) error {
		for _, s := range d.Host.RejoinClusterSteps() {
			if err := stub.Step(ctx, s); err != nil {
				return err
			}
		}
		return nil
	}
	reinstalled := func(c *stubCluster) { c.Host.Reinstalls = true }
	registry := all(
		scriptPrints("ceph-images", "site/ceph site2/ceph"),
		func(c *stubCluster) { c.Host.Registry = "site" },
	)

	tests := []testCase{
		{name: "in service", want: passes},
		{
			name:        "flagged",
			given:       all(keepsOSDs, cephHealth("OK", "up", "noout")),
			want:        passes,
			wantScripts: "ceph-noout unset s0",
		},
		{name: "reinstalled", given: reinstalled, want: passes, wantScripts: deploy},
		{
			name:        "images of the site are pulled",
			given:       all(reinstalled, registry),
			want:        passes,
			wantScripts: "ceph-pull 1 site/ceph, " + deploy,
		},
		{name: "deployed before an interruption", given: all(reinstalled, stepBegun), want: passes},
		{name: "another machine", given: all(reinstalled, nodeReports("uuid other")), want: refused},
		{name: "a daemon is down", given: cephHealth("OK", "osds 0"), want: lifecycle.Timeout, wantScripts: deploy},
		{
			name:        "an OSD is not replaced",
			given:       cephHealth("OK", "osds", "up"),
			want:        lifecycle.Timeout,
			wantScripts: deploy,
		},
		{name: "Ceph warns", given: cephHealth("WARN", "osds 0", "up"), want: lifecycle.Timeout},
		{
			name:        "Ceph warns of crashes",
			given:       cephHealth("WARN", "osds 0", "up", "crashed"),
			want:        lifecycle.Timeout,
			wantScripts: "ceph-archive",
		},
		{name: "crashes are muted", given: cephHealth("OK", "osds 0", "up", "crashed"), want: passes},
	}
	runCases(t, rejoin, tests)

	inAllCases := reducesRedundancy
	tests = []testCase{
		{name: "backfilled", given: pgState("active+clean"), want: passes},
		{name: "undersized", given: pgState("active+undersized"), want: lifecycle.Timeout},
		{name: "degraded", given: pgState("active+degraded"), want: lifecycle.Timeout},
		{name: "recovering", given: pgState("active+recovering"), want: lifecycle.Timeout},
		{name: "the wait is canceled", given: canceled, want: lifecycle.Canceled},
	}
	runCases(t, rejoin, tests, inAllCases)
}

// LastStart is the newest epoch in which one of the host's OSDs came up.
func TestLastStartGrowsWhenTheHostServesAgain(t *testing.T) {
	// These OSD maps are from a real cluster, in which the host of osd.4 was restarted.
	recording, err := os.ReadFile("../../../fakes/testdata/ceph.txt")
	require.NoError(t, err)
	dumps := strings.Split(string(recording), "$ ceph osd dump\n")[1:]
	healthy, hostDown, hostBack := dumps[0], dumps[1], dumps[2]

	tests := map[string]struct {
		report    string // the host's OSDs, followed by the OSD map
		wantEpoch int
		wantErr   error
	}{
		"restarted host, before": {report: "osds 4 0\n" + healthy, wantEpoch: 15},
		"restarted host, during": {report: "osds 4 0\n" + hostDown, wantEpoch: 15},
		"restarted host, after":  {report: "osds 4 0\n" + hostBack, wantEpoch: 32},
		"another host, before":   {report: "osds 0\n" + healthy, wantEpoch: 13},
		"another host, during":   {report: "osds 0\n" + hostDown, wantEpoch: 13},
		"another host, after":    {report: "osds 0\n" + hostBack, wantEpoch: 13},
		"no OSDs, before":        {report: "osds \n" + healthy},
		"no OSDs, during":        {report: "osds \n" + hostDown},
		"no OSDs, after":         {report: "osds \n" + hostBack},

		"no output":     {wantErr: lifecycle.Unavailable},
		"no map":        {report: "osds ", wantErr: lifecycle.Unavailable},
		"unknown OSD":   {report: "osds 0 44\n" + healthy, wantErr: lifecycle.Unavailable},
		"truncated map": {report: "osds 0\nosd.0 up in up_from 1", wantErr: lifecycle.Unavailable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cluster := newStubCluster(t, unreachable, scriptPrints("ceph-starts", tt.report))

			epoch, err := cluster.Host.Client.LastStart(t.Context(), "s0")

			require.ErrorIs(t, err, tt.wantErr)
			if tt.wantErr == nil {
				require.Equal(t, tt.wantEpoch, epoch)
			}
		})
	}
}
