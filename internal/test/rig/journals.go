package rig

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// NewJournal returns an empty journal, as another program would have. The invariant checks read it
// in addition to the earlier journals; they would skip the runs of a journal that they do not know.
// Run IDs must be unique across the journals.
func (f *Fixture) NewJournal() journal.Journal {
	added := journal.NewMemory()
	f.journals.add(added)
	f.SetStoresForChecks(f.journals, nil)
	return added
}

// journalSet shows the runs of several programs to the cluster's invariant checks.
type journalSet struct {
	journal.Journal // the cluster's own

	mu     sync.Mutex
	others []journal.Journal
}

func (s *journalSet) add(j journal.Journal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.others = append(s.others, j)
}

func (s *journalSet) newestFirst() []journal.Journal {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := append([]journal.Journal{s.Journal}, s.others...)
	slices.Reverse(all)
	return all
}

func (s *journalSet) Find(ctx context.Context, q journal.Query) (runs []journal.RunSummary, err error) {
	for _, j := range s.newestFirst() {
		found, findErr := j.Find(ctx, q)
		runs = append(runs, found...)
		err = errors.Join(err, findErr)
	}
	slices.SortStableFunc(runs, func(a, b journal.RunSummary) int { return b.Began.Compare(a.Began) })
	return runs, err
}

func (s *journalSet) Records(ctx context.Context, run string) ([]journal.Record, error) {
	return s.journalOf(ctx, run).Records(ctx, run)
}

func (s *journalSet) Owner(ctx context.Context, run string) (string, error) {
	return s.journalOf(ctx, run).Owner(ctx, run)
}

func (s *journalSet) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	return s.journalOf(ctx, run).Signals(ctx, run)
}

func (s *journalSet) journalOf(ctx context.Context, run string) journal.Journal {
	for _, j := range s.newestFirst() {
		if _, err := j.Records(ctx, run); !errors.Is(err, lifecycle.NotFound) {
			return j
		}
	}
	return s.Journal
}
