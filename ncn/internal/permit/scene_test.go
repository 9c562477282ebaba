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

// scene is a guard with its surroundings. Without changes, the run is about to store its permit,
// and the node responds with the installation "old", as it did at planning.
type scene struct {
	Guard
	run      stub.Run
	store    *stub.Store
	entry    Permit // the newest one of the log
	node     machine.Identity
	nodeErr  error
	fetch    int64
	fetchErr error
}

// with lists the changes that a row makes to the scene, in order.
type with []func(*scene)

func newScene(t *testing.T, changes ...func(*scene)) (*scene, context.Context) {
	t.Helper()
	s := &scene{
		store: stub.NewStore(), entry: Permit{Serial: 2, Stage: Spent, Run: "earlier"},
		node: machine.Identity{UUID: "u", Boot: "b", Installed: "old"}, fetch: 7,
	}
	s.Job, s.Installation = "job", "old"
	s.Facts = Facts{Store: stub.StoreID, Serial: 2, Grant: &Permit{
		Stage: Granted, Run: "run", Installation: "old", LastFetch: 7, Time: time.Now(), LastSeen: time.Now(),
	}}
	s.Log = Log{
		Store: s.store, Node: lifecycle.Node{Name: "w1"},
		LastFetch: func(context.Context) (int64, error) { return s.fetch, s.fetchErr },
	}
	s.Machine = machine.Machine{UUID: "u", BootID: "b", Exec: stub.Runner(func(lifecycle.Command) (string, error) {
		const report = "uuid %s\nboot %s\ninstalled %s\nfiles %s\n"
		return fmt.Sprintf(report, s.node.UUID, s.node.Boot, s.node.Installed, s.node.Mark.Stage), s.nodeErr
	})}
	for _, change := range changes {
		change(s)
	}
	require.NoError(t, s.Log.append(t.Context(), s.entry))
	return s, s.run.Context(t.Context())
}

func (s *scene) readEntry(t *testing.T) Permit {
	t.Helper()
	p, err := s.Log.readNewest(t.Context(), Permit{})
	require.NoError(t, err)
	return p
}

// The lifetime is spelled out, so that a change of the constant fails.
func longAgo() time.Time { return time.Now().Add(-4*time.Hour - time.Minute) }

// Changes of the plan. They precede those of the log.

func erasesNothing(s *scene)      { s.Grant = nil }
func partiallyRebuilt(s *scene)   { s.IsPartiallyRebuilt = true }
func adopts(s *scene)             { s.AdoptedRun = "earlier" }
func expectsNewKey(s *scene)      { s.NewKey = stub.HostKey }
func plannedUnreachable(s *scene) { s.Installation, s.Grant.Unreachable = "", true }
func consented(s *scene)          { s.Grant.AcceptedBy = "alice" }
func seenLongAgo(s *scene)        { s.Grant.LastSeen = longAgo() }
func decidedLongAgo(s *scene)     { s.Grant.Time = longAgo() }
func missesBoots(s *scene)        { s.Log.MissesBoots = true }
func blindInstaller(s *scene)     { s.Grant.LastFetch, s.fetch = boot.FetchUnknown, boot.FetchUnknown }

// Changes of the run.

func resumed(s *scene) { s.run.Resumed = true }
func dryRun(s *scene)  { s.run.Dry = true }
func rewound(s *scene) { s.run.Done = nil }

func began(step string) func(*scene) {
	return func(s *scene) { s.run.Began = append(s.run.Began, step) }
}

func did(step string) func(*scene) {
	return func(s *scene) { s.run.Done = append(s.run.Done, step) }
}

// Changes of the log.

func granted(s *scene) {
	s.entry = *s.Grant
	s.entry.Serial = 3
	did(stepid.Permit)(s)
}

func reached(stage Stage) func(*scene) {
	return func(s *scene) {
		granted(s)
		s.entry.Stage = stage
	}
}

func spent(s *scene) {
	reached(Spent)(s)
	did("power-on")(s)
	s.entry.Newest.ID = "new"
}

func logged(serial int, run string, stage Stage) func(*scene) {
	return func(s *scene) { s.entry = Permit{Serial: serial, Run: run, Stage: stage} }
}

func overtaken(s *scene)    { logged(4, "later", Granted)(s) }
func storeDown(s *scene)    { s.store.ListErr = lifecycle.Unavailable }
func foreignStore(s *scene) { s.store.Objects[stub.StoreIDKey] = "foreign-store" }

// Changes of the node and the installer.

func unreachable(s *scene)   { s.nodeErr = lifecycle.Unavailable }
func otherKey(s *scene)      { s.nodeErr = lifecycle.Denied }
func otherMachine(s *scene)  { s.node.UUID = "other" }
func rebooted(s *scene)      { s.node.Boot = "other" }
func reinstalled(s *scene)   { s.node.Installed = "new" }
func restored(s *scene)      { s.node.Mark.Stage = files.Restored }
func fetched(s *scene)       { s.fetch++ }
func installerDown(s *scene) { s.fetchErr = lifecycle.Unavailable }

func served(s *scene) { s.CheckHasNotServed = func(context.Context) error { return refused } }
