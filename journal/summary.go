package journal

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// SummaryOf returns the summary of a run, without its Owner. It is zero if recs is empty.
func SummaryOf(recs []Record) RunSummary {
	if len(recs) == 0 {
		return RunSummary{}
	}

	first, last := &recs[0], &recs[len(recs)-1]
	summary := RunSummary{
		Run: first.Run, State: lifecycle.StateOpen, Epoch: first.Epoch, Rev: last.Rev, Began: first.Time,
	}
	if p := first.Plan; p != nil {
		summary.Target = p.Target
		summary.Kind = p.Kind
		summary.ReadOnly = p.ReadOnly
	}
	if isFinished(recs) {
		summary.State = last.State
		summary.Ended = last.Time
	}
	return summary
}

// compareNewestFirst is the order of Find.
func compareNewestFirst(a, b RunSummary) int {
	return cmp.Or(b.Began.Compare(a.Began), strings.Compare(b.Run, a.Run))
}

// Page sorts the summaries that match q as [Journal.Find] does, and applies After and Limit. after
// is the summary of q.After, which may no longer match.
func (q Query) Page(summaries []RunSummary, after RunSummary) []RunSummary {
	isCursor := func(h RunSummary) bool { return h.Run == q.After }
	if q.After != "" && !slices.ContainsFunc(summaries, isCursor) {
		summaries = append(summaries, after)
	}

	slices.SortFunc(summaries, compareNewestFirst)
	if q.Target != "" {
		sortByEpoch(summaries)
	}

	summaries = summaries[slices.IndexFunc(summaries, isCursor)+1:]
	if q.Limit > 0 && len(summaries) > q.Limit {
		summaries = summaries[:q.Limit]
	}
	return summaries
}

// sortByEpoch orders the runs that locked one target, regardless of their owners' clocks. Read-only
// runs keep their positions, because their epochs are unrelated.
func sortByEpoch(summaries []RunSummary) {
	writers := slices.DeleteFunc(slices.Clone(summaries), func(h RunSummary) bool { return h.ReadOnly })
	slices.SortStableFunc(writers, func(a, b RunSummary) int { return cmp.Compare(b.Epoch, a.Epoch) })
	for i := range summaries {
		if !summaries[i].ReadOnly {
			summaries[i], writers = writers[0], writers[1:]
		}
	}
}

// CheckRemovable returns the error that [Journal.Remove] must return for a run that has changed
// since s was read, or is open. now is the run's current summary.
func (s RunSummary) CheckRemovable(now RunSummary) error {
	if now.Rev != s.Rev || now.Epoch != s.Epoch || !now.Began.Equal(s.Began) {
		return lifecycle.Conflict.Errorf("run %s has changed, and was kept: read it again", s.Run)
	}
	if now.State == lifecycle.StateOpen {
		return lifecycle.Precondition.Errorf("run %s is open: resume or cancel it first", s.Run)
	}
	return nil
}

// isFinished reports whether a run has ended. A run that is being retried after its end has not.
func isFinished(recs []Record) bool {
	if len(recs) == 0 {
		return true // acquired, but never begun
	}
	last := recs[len(recs)-1]
	return last.Type == RecordEnd && last.State != lifecycle.StateOpen
}

// checkRemovable refuses to remove a run that has no records, has changed since h was read, or is
// open.
func checkRemovable(h RunSummary, recs []Record) error {
	if len(recs) == 0 {
		return contract.RunNotFoundError(h.Run)
	}
	return h.CheckRemovable(SummaryOf(recs))
}
