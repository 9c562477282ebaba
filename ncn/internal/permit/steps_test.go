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
	isDone, err := s.Done(ctx)
	if err != nil {
		return err
	}
	if isDone {
		return nil
	}
	return step.ChainChecks(s.Precondition, s.Do)(ctx)
}

func TestStepsAppendEntries(t *testing.T) {
	grant, intact, spend := (*Guard).GrantStep, (*Guard).RecordIntactStep, (*Guard).SpendStep
	arm := func(g *Guard) lifecycle.Step { return g.RecordStep(Armed) }
	adopt := func(g *Guard) lifecycle.Step { return g.AdoptSteps()[0] }
	armed := reached(Armed)
	tests := []struct {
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
		{
			"grant for an unreachable node that has booted",
			grant,
			with{plannedUnreachable, resumed, bootScriptFetched},
			refused,
			"",
		},
		{"grant for a node that can be asked", grant, with{resumed, bootScriptFetched}, passes, Granted},
		{"arm", arm, with{granted}, passes, Armed},
		{"arm an erased node", arm, with{reached(Erased)}, passes, ""},
		{"arm after a later permit", arm, with{granted, overtaken}, refused, ""},
		{"intact", intact, with{armed}, passes, Granted},
		{"intact after a wipe", intact, with{reached(Erased)}, passes, ""},
		{"intact under another permit", intact, with{newestEntry(2, "earlier", Armed)}, passes, ""},
		{"spend", spend, with{armed, reinstalled}, passes, Spent},
		{"spend again", spend, with{spent, reinstalled}, passes, ""},
		{"spend on the old system", spend, with{armed}, refused, ""},
		{"spend on another machine", spend, with{armed, reinstalled, otherMachine}, refused, ""},
		{"adopt", adopt, with{adopts, newestEntry(2, "earlier", Armed)}, passes, Spent},
		{"adopt again", adopt, with{adopts, granted}, passes, ""},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, ctx := newFixture(t, tt.changes...)

			err := runStep(ctx, tt.step(&f.Guard))

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			var appended Stage
			if p := f.readEntry(t); p.Serial > f.entry.Serial {
				appended = p.Stage
			}
			require.Equal(t, tt.appends, appended)

			if tt.appends != "" {
				f, ctx = newFixture(t, tt.changes...)
				f.store.PutErr = lifecycle.Denied
				require.ErrorIs(t, runStep(ctx, tt.step(&f.Guard)), lifecycle.Denied)
			}
		})
	}
}

func TestGrantRecordsItsEvidence(t *testing.T) {
	tests := map[string]struct {
		changes with
		isSeen  bool
	}{
		"responds":                {isSeen: true},
		"rebooted":                {changes: with{rebooted}},
		"unreachable at planning": {changes: with{plannedUnreachable}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f, ctx := newFixture(t, append(with{seenLongAgo, decidedLongAgo, bootScriptFetched}, tt.changes...)...)

			require.NoError(t, runStep(ctx, f.GrantStep()))

			p := f.readEntry(t)
			require.Equal(t, tt.isSeen, p.WasSeenRecently())
			require.Equal(t, f.fetch, p.LastFetch)
			require.Equal(t, 3, p.Grant)
			require.WithinDuration(t, time.Now(), p.Time, time.Hour)
		})
	}
}

func TestDryRunOfAGrantChecksOnlyTheStore(t *testing.T) {
	f, ctx := newFixture(t, dryRun, plannedUnreachable, resumed, bootScriptFetched, overtaken)

	isDone, err := f.GrantStep().Done(ctx)
	require.NoError(t, err)
	require.False(t, isDone)
	require.NoError(t, f.GrantStep().Precondition(ctx))

	foreignStore(f)
	require.ErrorIs(t, f.GrantStep().Precondition(ctx), refused)
}

func TestAdoptStepsFollowThePlan(t *testing.T) {
	countSteps := func(changes ...func(*fixture)) int {
		f, _ := newFixture(t, changes...)
		return len(f.AdoptSteps())
	}

	require.Zero(t, countSteps())
	require.Equal(t, 1, countSteps(adopts))
	require.Equal(t, 2, countSteps(adopts, expectsNewKey))
}

type keyRefuser struct{ lifecycle.Runner }

func (keyRefuser) SetHostKeys(context.Context, lifecycle.Node, []string) error {
	return lifecycle.Invalid
}

func TestAdoptionFailsIfTheKeyIsNotStored(t *testing.T) {
	f, ctx := newFixture(t, adopts, expectsNewKey)
	f.Machine.Exec = keyRefuser{f.Machine.Exec}

	require.ErrorIs(t, f.AdoptSteps()[0].Do(ctx), lifecycle.Invalid)
}

func TestEntryOfAnotherRunIsNoRecord(t *testing.T) {
	f, ctx := newFixture(t, newestEntry(2, "earlier", Armed))

	isDone, err := f.RecordStep(Armed).Done(ctx)

	require.NoError(t, err)
	require.False(t, isDone)
}
