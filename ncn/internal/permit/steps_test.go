package permit

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

func runStep(ctx context.Context, s lifecycle.Step) error {
	if isDone, err := s.Done(ctx); isDone || err != nil {
		return err
	}
	return step.ChainChecks(s.Precondition, s.Do)(ctx)
}

func TestStepsAppendEntries(t *testing.T) {
	grant, intact, spend := (*Guard).GrantStep, (*Guard).RecordIntactStep, (*Guard).SpendStep
	arm := func(g *Guard) lifecycle.Step { return g.RecordStep(Armed) }
	adopt := func(g *Guard) lifecycle.Step { return g.AdoptSteps()[0] }
	armed := reached(Armed)
	for _, tt := range []struct {
		name    string
		step    func(*Guard) lifecycle.Step
		changes with
		want    lifecycle.Kind
		appends Stage
	}{
		{"grant", grant, nil, passes, Granted},
		{"grant again", grant, with{granted}, passes, ""},
		{"grant after a later permit", grant, with{overtaken}, refused, ""},
		{"grant without the last fetch", grant, with{installerDown}, retried, ""},
		{"grant for an unreachable node", grant, with{plannedUnreachable, resumed}, passes, Granted},
		{"grant for an unreachable node that has booted", grant, with{plannedUnreachable, resumed, fetched}, refused, ""},
		{"grant for a node that can be asked", grant, with{resumed, fetched}, passes, Granted},
		{"arm", arm, with{granted}, passes, Armed},
		{"arm an erased node", arm, with{reached(Erased)}, passes, ""},
		{"arm after a later permit", arm, with{granted, overtaken}, refused, ""},
		{"intact", intact, with{armed}, passes, Granted},
		{"intact after a wipe", intact, with{reached(Erased)}, passes, ""},
		{"intact under another permit", intact, with{logged(2, "earlier", Armed)}, passes, ""},
		{"spend", spend, with{armed, reinstalled}, passes, Spent},
		{"spend again", spend, with{spent, reinstalled}, passes, ""},
		{"spend on the old system", spend, with{armed}, refused, ""},
		{"spend on another machine", spend, with{armed, reinstalled, otherMachine}, refused, ""},
		{"adopt", adopt, with{adopts, logged(2, "earlier", Armed)}, passes, Spent},
		{"adopt again", adopt, with{adopts, granted}, passes, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, ctx := newScene(t, tt.changes...)
			err := runStep(ctx, tt.step(&s.Guard))
			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			var appended Stage
			if p := s.readEntry(t); p.Serial > s.entry.Serial {
				appended = p.Stage
			}
			require.Equal(t, tt.appends, appended)

			if tt.appends != "" {
				s, ctx = newScene(t, tt.changes...)
				s.store.PutErr = lifecycle.Denied
				require.ErrorIs(t, runStep(ctx, tt.step(&s.Guard)), lifecycle.Denied)
			}
		})
	}
}

func TestGrantRecordsItsEvidence(t *testing.T) {
	for name, tt := range map[string]struct {
		changes with
		isSeen  bool
	}{
		"responds":                {nil, true},
		"rebooted":                {with{rebooted}, false},
		"unreachable at planning": {with{plannedUnreachable}, false},
	} {
		s, ctx := newScene(t, append(with{seenLongAgo, decidedLongAgo, fetched}, tt.changes...)...)
		require.NoError(t, runStep(ctx, s.GrantStep()), name)
		p := s.readEntry(t)
		require.Equal(t, tt.isSeen, p.WasSeenRecently(), name)
		require.Equal(t, s.fetch, p.LastFetch, name)
		require.Equal(t, 3, p.Grant, name)
		require.WithinDuration(t, time.Now(), p.Time, time.Hour, name)
	}
}

func TestDryRunOfAGrantChecksOnlyTheStore(t *testing.T) {
	s, ctx := newScene(t, dryRun, plannedUnreachable, resumed, fetched, overtaken)
	isDone, err := s.GrantStep().Done(ctx)
	require.NoError(t, err)
	require.False(t, isDone)
	require.NoError(t, s.GrantStep().Precondition(ctx))
	foreignStore(s)
	require.ErrorIs(t, s.GrantStep().Precondition(ctx), refused)
}

func TestAdoptStepsFollowThePlan(t *testing.T) {
	for steps, changes := range []with{nil, {adopts}, {adopts, expectsNewKey}} {
		s, _ := newScene(t, changes...)
		require.Len(t, s.AdoptSteps(), steps)
	}
}

type keyRefuser struct{ lifecycle.Runner }

func (keyRefuser) SetHostKeys(context.Context, lifecycle.Node, []string) error {
	return lifecycle.Invalid
}

func TestAdoptionFailsIfTheKeyIsNotStored(t *testing.T) {
	s, ctx := newScene(t, adopts, expectsNewKey)
	s.Machine.Exec = keyRefuser{s.Machine.Exec}
	require.ErrorIs(t, s.AdoptSteps()[0].Do(ctx), lifecycle.Invalid)
}

func TestEntryOfAnotherRunIsNoRecord(t *testing.T) {
	s, ctx := newScene(t, logged(2, "earlier", Armed))
	isDone, err := s.RecordStep(Armed).Done(ctx)
	require.NoError(t, err)
	require.False(t, isDone)
}
