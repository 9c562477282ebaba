package lab

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
)

// labJournal is a read-only view of the journal in the lab's directory. The fake cluster needs it
// to check invariants: for example, a node may be armed while it has an open run. Runs that ended
// before the lab started are hidden, because they belong to an earlier cluster.
type labJournal struct {
	*journal.Dir
	endedRuns []string
}

func openJournal(ctx context.Context, dir string) *labJournal {
	j := &labJournal{Dir: journal.NewDir(dir)}
	heads, _ := j.Dir.Find(ctx, journal.Query{}) // Lab.Violations reports read errors
	for _, h := range heads {
		if h.State != lifecycle.StateOpen {
			j.endedRuns = append(j.endedRuns, h.Run)
		}
	}
	return j
}

// Find implements [journal.Journal].
func (j *labJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	heads, err := j.Dir.Find(ctx, q)
	return slices.DeleteFunc(heads, func(h journal.RunSummary) bool {
		return slices.Contains(j.endedRuns, h.Run)
	}), err
}

// unreadableRunViolations returns a violation for each run whose records cannot be read, because
// every effect must have a durable record (I14).
func (j *labJournal) unreadableRunViolations(ctx context.Context) []fakes.Violation {
	heads, err := j.Find(ctx, journal.Query{})
	if err != nil {
		return []fakes.Violation{newJournalViolation(err)}
	}
	var all []fakes.Violation
	for _, h := range heads {
		if h.Err != nil {
			all = append(all, newJournalViolation(h.Err))
		}
	}
	return all
}

func newJournalViolation(err error) fakes.Violation {
	return fakes.Violation{
		Invariant: "I14", Detail: "the journal in the lab's directory cannot be read: " + err.Error(),
	}
}
