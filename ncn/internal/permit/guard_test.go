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
	wiping, booting := began("wipe"), began("power-on")
	for _, tt := range []struct {
		name        string
		changes     with
		want        lifecycle.Kind
		isOvertaken bool
	}{
		{"as planned", nil, passes, false},
		{"a plan without a permit", with{erasesNothing}, passes, false},
		{"own permit", with{granted}, passes, false},
		{"own permit with a lost reply", with{granted, rewound, began(stepid.Permit)}, passes, false},
		{"own permit that the journal lacks", with{granted, rewound}, refused, true},
		{"spent after the run's boot", with{spent}, passes, false},
		{"spent before the run's boot", with{reached(Spent)}, refused, true},
		{"later permit", with{overtaken}, refused, true},
		{"later permit after the own one", with{granted, overtaken}, refused, true},
		{"later permit in a dry run", with{overtaken, dryRun}, passes, false},
		{"adopted installation", with{adopts, logged(3, "earlier", Spent)}, passes, false},
		{"adopted permit in use again", with{adopts, logged(3, "earlier", Armed)}, refused, true},
		{"not the adopted installation", with{adopts, logged(3, "later", Spent)}, refused, true},
		{"installation without a run", with{logged(3, "", Spent)}, refused, true},
		{"own permit lost", with{did(stepid.Permit)}, refused, false},
		{"planned entry lost", with{logged(1, "earlier", Erased)}, refused, false},
		{"damaged entry", with{logged(3, "", Damaged)}, refused, false},
		{"foreign store", with{foreignStore}, refused, false},
		{"store down", with{storeDown}, retried, false},

		{"only a resumed run asks the node", with{unreachable}, passes, false},
		{"resumed", with{resumed}, passes, false},
		{"resumed without a permit", with{resumed, erasesNothing}, passes, false},
		{"installed by hand", with{resumed, reinstalled}, refused, true},
		{"installed by the run", with{resumed, booting, reinstalled}, passes, false},
		{"finished by hand", with{resumed, booting, reinstalled, restored}, refused, true},
		{"finished by the run", with{resumed, booting, reinstalled, restored, began("finish")}, passes, false},
		{"old system booted", with{resumed, booting, restored}, passes, false},
		{"still partially rebuilt", with{resumed, partiallyRebuilt}, passes, false},
		{"partially rebuilt, and finished by hand", with{resumed, partiallyRebuilt, restored}, refused, true},
		{"the recorded installation", with{resumed, spent, reinstalled}, passes, false},
		{"not the recorded installation", with{resumed, spent}, refused, true},
		{"another machine", with{resumed, otherMachine}, refused, false},
		{"unreachable", with{resumed, unreachable}, retried, false},
		{"unreachable after the wipe", with{resumed, unreachable, wiping}, passes, false},
		{"unreachable after the power-off", with{resumed, unreachable, began("power-off")}, passes, false},
		{"unreachable after the installation", with{resumed, unreachable, wiping, spent}, retried, false},
		{"unreachable as planned", with{resumed, plannedUnreachable, unreachable}, passes, false},
		{"unreachable node responds", with{resumed, plannedUnreachable}, refused, false},
		{"unreachable node responds after the boot", with{resumed, plannedUnreachable, booting}, passes, false},
		{"other key", with{resumed, otherKey}, refused, false},
		{"other key before the boot", with{resumed, wiping, otherKey}, refused, false},
		{"other key after the boot", with{resumed, wiping, booting, otherKey}, passes, false},
		{"other key as planned", with{resumed, plannedUnreachable, otherKey}, passes, false},
		{"key that the run will store", with{resumed, expectsNewKey, otherKey}, passes, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, ctx := newScene(t, tt.changes...)
			for range 2 { // a refusal must survive a retry
				err := s.BeforeChange(lifecycle.Step{Effect: lifecycle.Idempotent}).Precondition(ctx)
				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			}
			require.Equal(t, tt.isOvertaken, s.IsOvertaken(ctx))
		})
	}
}

func TestGuardUnderPermit(t *testing.T) {
	off := func(s *scene) {
		for _, change := range (with{granted, began("power-off"), unreachable, resumed}) {
			change(s)
		}
	}
	for _, tt := range []struct {
		name    string
		changes with
		want    lifecycle.Kind
	}{
		{"granted", with{granted}, passes},
		{"erased", with{reached(Erased)}, passes},
		{"permit of another run", with{logged(2, "earlier", Granted)}, refused},
		{"no permit in a dry run", with{dryRun}, passes},
		{"spent", with{spent}, refused},
		{"installed by hand", with{granted, resumed, reinstalled}, refused},
		{"has served since planning", with{granted, served}, refused},
		{"off", with{off}, passes},
		{"off for hours", with{seenLongAgo, off}, refused},
		{"responds after hours", with{seenLongAgo, granted, resumed}, passes},
		{"new system after hours", with{seenLongAgo, granted, resumed, began("power-on"), reinstalled}, passes},
		{"off for hours, with consent", with{seenLongAgo, consented, missesBoots, off}, passes},
		{"old consent", with{seenLongAgo, consented, decidedLongAgo, missesBoots, off}, refused},
		{"old consent where every boot is seen", with{seenLongAgo, consented, decidedLongAgo, off}, passes},
		{"old permit of a node in sight", with{decidedLongAgo, missesBoots, off}, passes},
		{"boot loop before the power-off", with{granted, fetched}, passes},
		{"boot before the resume", with{granted, fetched, resumed}, refused},
		{"boot after the wipe", with{reached(Erased), fetched}, refused},
		{"boot after the arming", with{reached(Armed), fetched}, refused},
		{"boot that the run still awaits", with{reached(Armed), fetched, began("boot-script")}, refused},
		{"boot of the run's installer", with{reached(Armed), fetched, did("boot-script")}, passes},
		{"installer down", with{reached(Erased), installerDown}, retried},
		{"no boot is seen, new permit", with{blindInstaller, reached(Erased)}, passes},
		{"no boot is seen, old permit", with{blindInstaller, decidedLongAgo, reached(Erased)}, refused},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, ctx := newScene(t, tt.changes...)
			err := s.UnderPermit(lifecycle.Step{Effect: lifecycle.OneShot}).Precondition(ctx)
			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestGuardKeepsTheChecksOfAStep(t *testing.T) {
	s, ctx := newScene(t, granted)
	for _, guard := range []func(lifecycle.Step) lifecycle.Step{s.BeforeChange, s.UnderPermit} {
		require.Nil(t, guard(lifecycle.Step{Effect: lifecycle.Read}).Precondition)
		deny := func(context.Context) error { return lifecycle.Denied }
		guarded := guard(lifecycle.Step{Effect: lifecycle.OneShot, Precondition: deny})
		require.ErrorIs(t, guarded.Precondition(ctx), lifecycle.Denied)
		require.Nil(t, guarded.Done)
	}
}

func TestPermitIsCheckedAfterTheChecksOfAStep(t *testing.T) {
	s, ctx := newScene(t, granted)
	overtake := func(ctx context.Context) error { return s.Log.append(ctx, Permit{Serial: 4, Run: "later"}) }
	guarded := s.UnderPermit(lifecycle.Step{Effect: lifecycle.Idempotent, Precondition: overtake})
	require.ErrorIs(t, guarded.Precondition(ctx), errLaterPermit)
}

func TestOvertakenRunFindsNoStepDone(t *testing.T) {
	for name, tt := range map[string]struct {
		changes with
		want    error
	}{
		"own permit":   {with{granted}, nil},
		"later permit": {with{overtaken}, errLaterPermit},
		"dry run":      {with{overtaken, dryRun}, nil},
	} {
		s, ctx := newScene(t, tt.changes...)
		found := func(context.Context) (bool, error) { return true, nil }
		isDone, err := s.UnderPermit(lifecycle.Step{Effect: lifecycle.OneShot, Done: found}).Done(ctx)
		require.ErrorIs(t, err, tt.want, name)
		require.Equal(t, tt.want == nil, isDone, name)
	}
}

func TestResumedRunGivesUpOnAnUnreachableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newScene(t, resumed, unreachable)
		for _, want := range []lifecycle.Kind{retried, retried, refused} {
			require.Equal(t, want, lifecycle.KindOf(s.checkNotOvertaken(ctx)))
			time.Sleep(machine.ProbeTimeout / 2)
		}
	})
}

func TestResumedRunAsksTheNodeOnce(t *testing.T) {
	s, ctx := newScene(t, resumed)
	require.NoError(t, s.checkNotOvertaken(ctx))
	unreachable(s)
	require.NoError(t, s.checkNotOvertaken(ctx))
}

func TestCanceledQuestionIsAskedAgain(t *testing.T) {
	s, ctx := newScene(t, resumed)
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	require.ErrorIs(t, s.checkNotOvertaken(canceled), context.Canceled)
	reinstalled(s)
	require.ErrorIs(t, s.checkNotOvertaken(ctx), errLaterInstallation)
}

func TestOnlyThePlannedInstallationCountsAsSeen(t *testing.T) {
	for name, tt := range map[string]struct {
		changes with
		want    bool
	}{
		"responds":             {nil, true},
		"seen by the log":      {with{unreachable, func(s *scene) { s.entry.LastSeen = time.Now() }}, true},
		"unreachable":          {with{unreachable}, false},
		"another machine":      {with{otherMachine}, false},
		"another installation": {with{reinstalled}, false},
	} {
		s, ctx := newScene(t, append(with{seenLongAgo, granted, resumed, began("reboot")}, tt.changes...)...)
		require.NoError(t, s.checkNotOvertaken(ctx), name)
		require.Equal(t, tt.want, s.Current().WasSeenRecently(), name)
	}
}

func TestCurrentIsNeverThePermitOfAnotherRun(t *testing.T) {
	s, ctx := newScene(t)
	require.NoError(t, s.refreshNewest(ctx))
	require.Equal(t, *s.Grant, s.Current())
}

func TestGuardNoticesAnEmptiedLog(t *testing.T) {
	s, ctx := newScene(t, granted)
	require.NoError(t, s.checkPermit(ctx))
	require.NoError(t, s.store.Delete(ctx, s.Log.keyOf(3)))
	require.ErrorIs(t, s.checkPermit(ctx), refused)
	s.store.GetErr = retried // an outage is no loss
	require.ErrorIs(t, s.checkPermit(ctx), retried)
}

func TestOtherRunHoldsPermit(t *testing.T) {
	for name, tt := range map[string]struct {
		changes with
		want    bool
	}{
		"later run has armed":         {with{logged(4, "later", Armed)}, true},
		"later run has erased":        {with{logged(4, "later", Erased)}, true},
		"later run has only a grant":  {with{overtaken}, false},
		"later run has installed":     {with{logged(4, "later", Spent)}, false},
		"earlier run has armed":       {with{logged(2, "earlier", Armed)}, false},
		"own permit, journal rewound": {with{reached(Armed), rewound}, false},
		"store down":                  {with{logged(4, "later", Armed), storeDown}, false},
		"dry run":                     {with{logged(4, "later", Armed), dryRun}, false},
	} {
		s, ctx := newScene(t, tt.changes...)
		require.Equal(t, tt.want, s.OtherRunHoldsPermit(ctx), name)
	}
}
