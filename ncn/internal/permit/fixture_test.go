package permit

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// fixture is a Guard with stubbed dependencies. By default, the run is about to store its permit,
// and the node responds with the installation "old", as it did at planning.
type fixture struct {
	Guard
	run      stub.Run
	store    *stub.Store
	entry    Permit // the newest one of the log
	node     machine.Identity
	nodeErr  error
	fetch    int64
	fetchErr error
}

// with lists the changes that a test case makes to the fixture, in order.
type with []func(*fixture)

func newFixture(t *testing.T, changes ...func(*fixture)) (*fixture, context.Context) {
	t.Helper()
	f := &fixture{
		store: stub.NewStore(), entry: Permit{Serial: 2, Stage: Spent, Run: "earlier"},
		node: machine.Identity{UUID: "u", Boot: "b", Installed: "old"}, fetch: 7,
	}
	f.Job, f.Installation = "job", "old"
	f.Facts = Facts{Store: stub.StoreID, Serial: 2, Grant: &Permit{
		Stage: Granted, Run: "run", Installation: "old", LastFetch: 7, Time: time.Now(), LastSeen: time.Now(),
	}}
	f.Log = Log{
		Store: f.store, Node: lifecycle.Node{Name: "w1"},
		LastFetch: func(context.Context) (int64, error) { return f.fetch, f.fetchErr },
	}
	f.Machine = machine.Machine{UUID: "u", BootID: "b", Exec: stub.Runner(func(lifecycle.Command) (string, error) {
		const report = "uuid %s\nboot %s\ninstalled %s\nfiles %s\n"
		return fmt.Sprintf(report, f.node.UUID, f.node.Boot, f.node.Installed, f.node.Mark.Stage), f.nodeErr
	})}

	for _, change := range changes {
		change(f)
	}
	require.NoError(t, f.Log.append(t.Context(), f.entry))
	return f, f.run.Context(t.Context())
}

func (f *fixture) readEntry(t *testing.T) Permit {
	t.Helper()
	p, err := f.Log.readNewest(t.Context(), Permit{})
	require.NoError(t, err)
	return p
}

// longAgo is just beyond ObservationLifetime. It is spelled out to detect a change of that
// constant.
func longAgo() time.Time { return time.Now().Add(-4*time.Hour - time.Minute) }

// Changes of the plan. They precede those of the log.

func erasesNothing(f *fixture)      { f.Grant = nil }
func partiallyRebuilt(f *fixture)   { f.IsPartiallyRebuilt = true }
func adopts(f *fixture)             { f.AdoptedRun = "earlier" }
func expectsNewKey(f *fixture)      { f.NewKey = stub.HostKey }
func plannedUnreachable(f *fixture) { f.Installation, f.Grant.Unreachable = "", true }
func consented(f *fixture)          { f.Grant.AcceptedBy = "alice" }
func seenLongAgo(f *fixture)        { f.Grant.LastSeen = longAgo() }
func decidedLongAgo(f *fixture)     { f.Grant.Time = longAgo() }
func missesBoots(f *fixture)        { f.Log.MissesBoots = true }
func blindInstaller(f *fixture)     { f.Grant.LastFetch, f.fetch = boot.FetchUnknown, boot.FetchUnknown }

// Changes of the run.

func resumed(f *fixture)        { f.run.Resumed = true }
func dryRun(f *fixture)         { f.run.Dry = true }
func journalRewound(f *fixture) { f.run.Done = nil }

func stepBegun(step string) func(*fixture) {
	return func(f *fixture) { f.run.Began = append(f.run.Began, step) }
}

func stepDone(step string) func(*fixture) {
	return func(f *fixture) { f.run.Done = append(f.run.Done, step) }
}

// Changes of the log.

func granted(f *fixture) {
	f.entry = *f.Grant
	f.entry.Serial = 3
	stepDone(stepid.Permit)(f)
}

func reached(stage Stage) func(*fixture) {
	return func(f *fixture) {
		granted(f)
		f.entry.Stage = stage
	}
}

func spent(f *fixture) {
	reached(Spent)(f)
	stepDone("power-on")(f)
	f.entry.Newest.ID = "new"
}

func newestEntry(serial int, run string, stage Stage) func(*fixture) {
	return func(f *fixture) { f.entry = Permit{Serial: serial, Run: run, Stage: stage} }
}

func overtaken(f *fixture)    { newestEntry(4, "later", Granted)(f) }
func storeDown(f *fixture)    { f.store.ListErr = lifecycle.Unavailable }
func foreignStore(f *fixture) { f.store.Objects[stub.StoreIDKey] = "foreign-store" }

// Changes of the node and the installer.

func unreachable(f *fixture)       { f.nodeErr = lifecycle.Unavailable }
func otherKey(f *fixture)          { f.nodeErr = lifecycle.Denied }
func otherMachine(f *fixture)      { f.node.UUID = "other" }
func rebooted(f *fixture)          { f.node.Boot = "other" }
func reinstalled(f *fixture)       { f.node.Installed = "new" }
func restored(f *fixture)          { f.node.Mark.Stage = files.Restored }
func bootScriptFetched(f *fixture) { f.fetch++ }
func installerDown(f *fixture)     { f.fetchErr = lifecycle.Unavailable }

func served(f *fixture) { f.CheckHasNotServed = func(context.Context) error { return refused } }
