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

func TestHostStatusClaimsOnlyWhatCephReports(t *testing.T) {
	lenient := func(w *world) { w.Host.Client.AcceptsWarnings = true }
	for name, tt := range map[string]struct {
		change change
		want   HostStatus
	}{
		"no output":           {output("ceph-status", ""), HostStatus{}},
		"healthy":             {status("OK", "osds 0 4"), HostStatus{Healthy: true, OSDs: 2}},
		"words in a warning":  {status("WARN noout up stoppable"), HostStatus{OnlyWarns: true}},
		"an accepted warning": {all(lenient, status("WARN")), HostStatus{Healthy: true, OnlyWarns: true}},
		"an error":            {all(lenient, status("ERR")), HostStatus{}},
		"stoppable":           {status("WARN", "stoppable"), HostStatus{OnlyWarns: true, OKToStop: true}},
		"blamed":              {status("WARN", "blamed"), HostStatus{OnlyWarns: true, InHealthCheck: true}},
		"crashed":             {status("WARN", "crashed"), HostStatus{OnlyWarns: true, Crashed: true}},
		"noout":               {status("WARN", "noout"), HostStatus{OnlyWarns: true, NoOut: true}},
		"up":                  {status("WARN", "up"), HostStatus{OnlyWarns: true, Up: true}},
	} {
		got, err := newWorld(t, tt.change).Host.Client.HostStatus(t.Context(), "s0")
		require.NoError(t, err, name)
		got.Summary = ""
		require.Equal(t, tt.want, got, name)
	}
}

func TestOnlyAnotherStorageNodeAnswersForCeph(t *testing.T) {
	ask := func(d OSDDestroyer, ctx context.Context) error {
		_, err := d.Host.Client.HostStatus(ctx, "s0")
		return err
	}
	storage := func(names ...string) change {
		var nodes lifecycle.StaticInventory
		for _, name := range names {
			nodes = append(nodes, lifecycle.Node{Name: name, Role: lifecycle.Storage})
		}
		return func(w *world) { w.Host.Client.Inventory = nodes }
	}
	runRows(t, ask, func(w *world) { w.unreachable = "s1" }, []row{
		{"the other node is unreachable", nil, lifecycle.Unavailable, ""},
		{"a third node responds", storage("s0", "s1", "s2"), passes, ""},
		{"the other node hangs", func(w *world) { w.hanging = "s1" }, lifecycle.Unavailable, ""},
		{"no other node", storage("s0"), refused, ""},
	})
}

func TestCephStopsOnlyBehindAnOpenGate(t *testing.T) {
	stop := func(gate error) question {
		return askStep(func(d OSDDestroyer) lifecycle.Step {
			return d.Host.SetNooutAndStopSteps(func(context.Context) error { return gate })[1]
		})
	}
	runRows(t, stop(nil), nil, []row{
		{"open", nil, passes, "ceph-service disable"},
		{"another boot", reports("boot later"), refused, ""},
	})
	runRows(t, stop(refused), nil, []row{{"closed", nil, refused, ""}})
}

func TestNodeMustStillBeStopped(t *testing.T) {
	ask := func(d OSDDestroyer, ctx context.Context) error { return d.Host.CheckStopped(ctx) }
	runRows(t, ask, status("WARN", "noout"), []row{
		{"stopped", nil, passes, ""},
		{"Ceph runs", reports("ceph running"), refused, ""},
		{"the flag is gone", status("WARN"), refused, ""},
	})
}

func TestNodeMustStillBeWiped(t *testing.T) {
	ask := func(d OSDDestroyer, ctx context.Context) error { return d.Host.CheckStillWiped(ctx) }
	runRows(t, ask, nil, []row{
		{"wiped", reports("wiped run"), passes, ""},
		{"installed", nil, refused, ""},
		{"Ceph runs", reports("wiped run", "ceph running"), refused, ""},
		{"turned off by the run", all(after("power-off"), unreachable), passes, ""},
	})
}

func TestCephRestartsOnlyOnAnIntactNode(t *testing.T) {
	const unset, restart = "ceph-noout unset s0", "ceph-service enable, ceph-noout unset s0"
	stopped := after("ceph-noout", "ceph-stop")
	cleanUp := askStep(func(d OSDDestroyer) lifecycle.Step { return d.Host.RestartAndClearNooutStep() })
	runRows(t, cleanUp, skipFaults, []row{
		{"untouched", nil, passes, ""},
		{"stopped", stopped, passes, restart},
		{"perhaps stopped", all(after("ceph-noout"), failed("ceph-stop")), passes, restart},
		{"returned", all(stopped, after("wipe", "ceph-return")), passes, unset},
		{"finished", all(stopped, after("ceph-return", "ceph-noout-clear")), passes, ""},
		{"unreachable", all(stopped, unreachable), refused, unset},
		{"wiped by the run", all(stopped, after("wipe"), keepsOSDs), refused, unset},
		{"wiped by its own report", all(stopped, reports("wiped run")), refused, unset},
		{"without its files", all(stopped, needsRestore), refused, unset},
		{"perhaps booted armed", all(stopped, failed("power-on")), refused, unset},
		{"booted with its disks", all(stopped, after("power-on"), keepsOSDs), passes, restart},
	})
	runRows(t, askStep(func(d OSDDestroyer) lifecycle.Step { return d.Host.RestartUnlessWipedStep() }), nil, []row{
		{"perhaps flagged", failed("ceph-noout"), passes, unset},
		{"meant to stay wiped", all(stopped, after("wipe")), passes, ""},
	})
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
	reinstalled := func(w *world) { w.Host.Reinstalls = true }
	registry := all(output("ceph-images", "site/ceph site2/ceph"), func(w *world) { w.Host.Registry = "site" })
	runRows(t, rejoin, nil, []row{
		{"in service", nil, passes, ""},
		{"flagged", all(keepsOSDs, status("OK", "up", "noout")), passes, "ceph-noout unset s0"},
		{"reinstalled", reinstalled, passes, deploy},
		{"images of the site are pulled", all(reinstalled, registry), passes, "ceph-pull 1 site/ceph, " + deploy},
		{"deployed before an interruption", all(reinstalled, begun), passes, ""},
		{"another machine", all(reinstalled, reports("uuid other")), refused, ""},
		{"a daemon is down", status("OK", "osds 0"), lifecycle.Timeout, deploy},
		{"an OSD is not replaced", status("OK", "osds", "up"), lifecycle.Timeout, deploy},
		{"Ceph warns", status("WARN", "osds 0", "up"), lifecycle.Timeout, ""},
		{"Ceph warns of crashes", status("WARN", "osds 0", "up", "crashed"), lifecycle.Timeout, "ceph-archive"},
		{"crashes are muted", status("OK", "osds 0", "up", "crashed"), passes, ""},
	})
	runRows(t, rejoin, reducesRedundancy, []row{
		{"backfilled", group("active+clean"), passes, ""},
		{"undersized", group("active+undersized"), lifecycle.Timeout, ""},
		{"degraded", group("active+degraded"), lifecycle.Timeout, ""},
		{"recovering", group("active+recovering"), lifecycle.Timeout, ""},
		{"the wait is canceled", canceled, lifecycle.Canceled, ""},
	})
}

// The maps are those of a real Ceph: healthy, with ncn-s003 down, and after its return.
func TestLastStartGrowsWhenTheHostServesAgain(t *testing.T) {
	record, err := os.ReadFile("../../../fakes/testdata/ceph.txt")
	require.NoError(t, err)
	dumps := strings.Split(string(record), "$ ceph osd dump\n")[1:]
	ask := func(out string) (int, error) {
		return newWorld(t, unreachable, output("ceph-starts", out)).Host.Client.LastStart(t.Context(), "s0")
	}
	for i, want := range []int{15, 15, 32} {
		for osds, want := range map[string]int{"4 0": want, "0": 13, "": 0} {
			got, err := ask("osds " + osds + "\n" + dumps[i])
			require.NoError(t, err)
			require.Equal(t, want, got, "map %d, OSDs %q", i, osds)
		}
	}
	for _, incomplete := range []string{"", "osds ", "osds 0 44\n" + dumps[0], "osds 0\nosd.0 up in up_from 1"} {
		_, err := ask(incomplete)
		require.ErrorIs(t, err, lifecycle.Unavailable, "%.30q", incomplete)
	}
}
