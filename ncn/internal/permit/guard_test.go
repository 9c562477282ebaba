package permit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

const (
	passes  lifecycle.Kind = ""
	refused                = lifecycle.Precondition
	retried                = lifecycle.Unavailable
)

func TestGuardBeforeChange(t *testing.T) {
	wiping, booting := stepBegun("wipe"), stepBegun("power-on")
	tests := []struct {
		name        string
		changes     with
		want        lifecycle.Kind
		isOvertaken bool
	}{
		{name: "as planned", want: passes},
		{name: "a plan without a permit", changes: with{erasesNothing}, want: passes},
		{name: "own permit", changes: with{granted}, want: passes},
		{
			name:    "own permit with a lost reply",
			changes: with{granted, journalRewound, stepBegun(stepid.Permit)},
			want:    passes,
		},
		{
			name:        "own permit that the journal lacks",
			changes:     with{granted, journalRewound},
			want:        refused,
			isOvertaken: true,
		},
		{name: "spent after the run's boot", changes: with{spent}, want: passes},
		{name: "spent before the run's boot", changes: with{reached(Spent)}, want: refused, isOvertaken: true},
		{name: "later permit", changes: with{overtaken}, want: refused, isOvertaken: true},
		{name: "later permit after the own one", changes: with{granted, overtaken}, want: refused, isOvertaken: true},
		{name: "later permit in a dry run", changes: with{overtaken, dryRun}, want: passes},
		{name: "adopted installation", changes: with{adopts, newestEntry(3, "earlier", Spent)}, want: passes},
		{
			name:        "adopted permit in use again",
			changes:     with{adopts, newestEntry(3, "earlier", Armed)},
			want:        refused,
			isOvertaken: true,
		},
		{
			name:        "not the adopted installation",
			changes:     with{adopts, newestEntry(3, "later", Spent)},
			want:        refused,
			isOvertaken: true,
		},
		{
			name:        "installation without a run",
			changes:     with{newestEntry(3, "", Spent)},
			want:        refused,
			isOvertaken: true,
		},
		{name: "own permit lost", changes: with{stepDone(stepid.Permit)}, want: refused},
		{name: "planned entry lost", changes: with{newestEntry(1, "earlier", Erased)}, want: refused},
		{name: "damaged entry", changes: with{newestEntry(3, "", Damaged)}, want: refused},
		{name: "foreign store", changes: with{foreignStore}, want: refused},
		{name: "store down", changes: with{storeDown}, want: retried},

		{name: "only a resumed run asks the node", changes: with{unreachable}, want: passes},
		{name: "resumed", changes: with{resumed}, want: passes},
		{name: "resumed without a permit", changes: with{resumed, erasesNothing}, want: passes},
		{name: "installed by hand", changes: with{resumed, reinstalled}, want: refused, isOvertaken: true},
		{name: "installed by the run", changes: with{resumed, booting, reinstalled}, want: passes},
		{
			name:        "finished by hand",
			changes:     with{resumed, booting, reinstalled, restored},
			want:        refused,
			isOvertaken: true,
		},
		{
			name:    "finished by the run",
			changes: with{resumed, booting, reinstalled, restored, stepBegun("finish")},
			want:    passes,
		},
		{name: "old system booted", changes: with{resumed, booting, restored}, want: passes},
		{name: "still partially rebuilt", changes: with{resumed, partiallyRebuilt}, want: passes},
		{
			name:        "partially rebuilt, and finished by hand",
			changes:     with{resumed, partiallyRebuilt, restored},
			want:        refused,
			isOvertaken: true,
		},
		{name: "the recorded installation", changes: with{resumed, spent, reinstalled}, want: passes},
		{name: "not the recorded installation", changes: with{resumed, spent}, want: refused, isOvertaken: true},
		{name: "another machine", changes: with{resumed, otherMachine}, want: refused},
		{name: "unreachable", changes: with{resumed, unreachable}, want: retried},
		{name: "unreachable after the wipe", changes: with{resumed, unreachable, wiping}, want: passes},
		{
			name:    "unreachable after the power-off",
			changes: with{resumed, unreachable, stepBegun("power-off")},
			want:    passes,
		},
		{
			name:    "unreachable after the installation",
			changes: with{resumed, unreachable, wiping, spent},
			want:    retried,
		},
		{name: "unreachable as planned", changes: with{resumed, plannedUnreachable, unreachable}, want: passes},
		{name: "unreachable node responds", changes: with{resumed, plannedUnreachable}, want: refused},
		{
			name:    "unreachable node responds after the boot",
			changes: with{resumed, plannedUnreachable, booting},
			want:    passes,
		},
		{name: "other key", changes: with{resumed, otherKey}, want: refused},
		{name: "other key before the boot", changes: with{resumed, wiping, otherKey}, want: refused},
		{name: "other key after the boot", changes: with{resumed, wiping, booting, otherKey}, want: passes},
		{name: "other key as planned", changes: with{resumed, plannedUnreachable, otherKey}, want: passes},
		{name: "key that the run will store", changes: with{resumed, expectsNewKey, otherKey}, want: passes},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)

			for range 2 { // a refusal must survive a retry
				err := f.BeforeChange(lifecycle.Step{Effect: lifecycle.Idempotent}).Precondition(ctx)
				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			}
			require.Equal(t, tt.isOvertaken, f.IsOvertaken(ctx))
		})
	}
}

func TestGuardUnderPermit(t *testing.T) {
	off := func(f *fixture) {
		for _, change := range (with{granted, stepBegun("power-off"), unreachable, resumed}) {
			change(f)
		}
	}
	tests := []struct {
		name    string
		changes with
		want    lifecycle.Kind
	}{
		{"granted", with{granted}, passes},
		{"erased", with{reached(Erased)}, passes},
		{"permit of another run", with{newestEntry(2, "earlier", Granted)}, refused},
		{"no permit in a dry run", with{dryRun}, passes},
		{"spent", with{spent}, refused},
		{"installed by hand", with{granted, resumed, reinstalled}, refused},
		{"has served since planning", with{granted, served}, refused},
		{"off", with{off}, passes},
		{"off for hours", with{seenLongAgo, off}, refused},
		{"responds after hours", with{seenLongAgo, granted, resumed}, passes},
		{"new system after hours", with{seenLongAgo, granted, resumed, stepBegun("power-on"), reinstalled}, passes},
		{"off for hours, with consent", with{seenLongAgo, consented, missesBoots, off}, passes},
		{"old consent", with{seenLongAgo, consented, decidedLongAgo, missesBoots, off}, refused},
		{"old consent where every boot is seen", with{seenLongAgo, consented, decidedLongAgo, off}, passes},
		{"old permit of a node in sight", with{decidedLongAgo, missesBoots, off}, passes},
		{"boot loop before the power-off", with{granted, bootScriptFetched}, passes},
		{"boot before the resume", with{granted, bootScriptFetched, resumed}, refused},
		{"boot after the wipe", with{reached(Erased), bootScriptFetched}, refused},
		{"boot after the arming", with{reached(Armed), bootScriptFetched}, refused},
		{"boot that the run still awaits", with{reached(Armed), bootScriptFetched, stepBegun("boot-script")}, refused},
		{"boot of the run's installer", with{reached(Armed), bootScriptFetched, stepDone("boot-script")}, passes},
		{"installer down", with{reached(Erased), installerDown}, retried},
		{"no boot is seen, new permit", with{blindInstaller, reached(Erased)}, passes},
		{"no boot is seen, old permit", with{blindInstaller, decidedLongAgo, reached(Erased)}, refused},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)

			err := f.UnderPermit(lifecycle.Step{Effect: lifecycle.OneShot}).Precondition(ctx)

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestGuardKeepsTheChecksOfAStep(t *testing.T) {
	f, ctx := newFixture(t, granted)

	for _, guard := range []func(lifecycle.Step) lifecycle.Step{f.BeforeChange, f.UnderPermit} {
		require.Nil(t, guard(lifecycle.Step{Effect: lifecycle.Read}).Precondition)
		deny := func(context.Context) error { return lifecycle.Denied }
		guarded := guard(lifecycle.Step{Effect: lifecycle.OneShot, Precondition: deny})
		require.ErrorIs(t, guarded.Precondition(ctx), lifecycle.Denied)
		require.Nil(t, guarded.Done)
	}
}

func TestPermitIsCheckedAfterTheChecksOfAStep(t *testing.T) {
	f, ctx := newFixture(t, granted)
	overtake := func(ctx context.Context) error { return f.Log.append(ctx, Permit{Serial: 4, Run: "later"}) }
	guarded := f.UnderPermit(lifecycle.Step{Effect: lifecycle.Idempotent, Precondition: overtake})

	require.ErrorIs(t, guarded.Precondition(ctx), errLaterPermit)
}

func TestOvertakenRunFindsNoStepDone(t *testing.T) {
	tests := map[string]struct {
		changes  with
		want     error
		wantDone bool
	}{
		"own permit":   {changes: with{granted}, wantDone: true},
		"later permit": {changes: with{overtaken}, want: errLaterPermit},
		"dry run":      {changes: with{overtaken, dryRun}, wantDone: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)
			found := func(context.Context) (bool, error) { return true, nil }

			isDone, err := f.UnderPermit(lifecycle.Step{Effect: lifecycle.OneShot, Done: found}).Done(ctx)

			require.ErrorIs(t, err, tt.want)
			require.Equal(t, tt.wantDone, isDone)
		})
	}
}

func TestResumedRunGivesUpOnAnUnreachableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ctx := newFixture(t, resumed, unreachable)

		for _, want := range []lifecycle.Kind{retried, retried, refused} {
			require.Equal(t, want, lifecycle.KindOf(f.checkNotOvertaken(ctx)))
			time.Sleep(machine.ProbeTimeout / 2)
		}
	})
}

func TestResumedRunInspectsTheNodeOnce(t *testing.T) {
	f, ctx := newFixture(t, resumed)
	require.NoError(t, f.checkNotOvertaken(ctx))

	unreachable(f)
	require.NoError(t, f.checkNotOvertaken(ctx))
}

func TestCanceledInspectionIsRepeated(t *testing.T) {
	f, ctx := newFixture(t, resumed)
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	require.ErrorIs(t, f.checkNotOvertaken(canceled), context.Canceled)

	reinstalled(f)
	require.ErrorIs(t, f.checkNotOvertaken(ctx), errLaterInstallation)
}

func TestOnlyThePlannedInstallationCountsAsSeen(t *testing.T) {
	tests := map[string]struct {
		changes with
		want    bool
	}{
		"responds":             {nil, true},
		"seen by the log":      {with{unreachable, func(f *fixture) { f.entry.LastSeen = time.Now() }}, true},
		"unreachable":          {with{unreachable}, false},
		"another machine":      {with{otherMachine}, false},
		"another installation": {with{reinstalled}, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, append(with{seenLongAgo, granted, resumed, stepBegun("reboot")}, tt.changes...)...)

			require.NoError(t, f.checkNotOvertaken(ctx))
			require.Equal(t, tt.want, f.Current().WasSeenRecently())
		})
	}
}

func TestCurrentIsNeverThePermitOfAnotherRun(t *testing.T) {
	f, ctx := newFixture(t)
	require.NoError(t, f.refreshNewest(ctx))
	require.Equal(t, *f.Grant, f.Current())
}

func TestGuardNoticesAnEmptiedLog(t *testing.T) {
	f, ctx := newFixture(t, granted)
	require.NoError(t, f.checkPermit(ctx))

	require.NoError(t, f.store.Delete(ctx, f.Log.keyOf(3)))
	require.ErrorIs(t, f.checkPermit(ctx), refused)

	f.store.GetErr = retried // an outage is no loss
	require.ErrorIs(t, f.checkPermit(ctx), retried)
}

func TestOtherRunHoldsPermit(t *testing.T) {
	tests := map[string]struct {
		changes with
		want    bool
	}{
		"later run has armed":         {with{newestEntry(4, "later", Armed)}, true},
		"later run has erased":        {with{newestEntry(4, "later", Erased)}, true},
		"later run has only a grant":  {with{overtaken}, false},
		"later run has installed":     {with{newestEntry(4, "later", Spent)}, false},
		"earlier run has armed":       {with{newestEntry(2, "earlier", Armed)}, false},
		"own permit, journal rewound": {with{reached(Armed), journalRewound}, false},
		"store down":                  {with{newestEntry(4, "later", Armed), storeDown}, false},
		"dry run":                     {with{newestEntry(4, "later", Armed), dryRun}, false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)

			require.Equal(t, tt.want, f.OtherRunHoldsPermit(ctx))
		})
	}
}
