package job

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Filter selects jobs for [Service.List]. The zero Filter selects all jobs.
type Filter struct {
	Kind   string            // the name of a [Kind]
	Host   string            // open jobs with this host, and ended jobs that had a run on it
	Open   bool              // only jobs that have not ended
	State  lifecycle.State   // only jobs in this state
	Labels map[string]string // jobs that have all of these labels
	Limit  int               // maximum number of jobs; default: no limit
}

func (f Filter) matchesJob(s Status) bool {
	for key, want := range f.Labels {
		if value, ok := s.Labels[key]; !ok || value != want {
			return false
		}
	}
	if f.Kind != "" && s.Kind != f.Kind {
		return false
	}
	if f.Open && s.State != lifecycle.StateOpen {
		return false
	}
	if f.State != "" && s.State != f.State {
		return false
	}
	return f.Host == "" || slices.ContainsFunc(s.Hosts, func(h HostStatus) bool { return h.Name == f.Host })
}

// List returns the jobs that match f, newest first. With [Filter].Host, the open jobs come before
// the ended ones. Each Status has the same fields as from [Service.Get], plus LastOwner. Unreadable
// jobs are omitted from the result and named in the error. After any other error, the result is
// nil.
func (s *Service) List(ctx context.Context, f Filter) ([]Status, error) {
	queries := []journal.Query{{Kind: journal.JobKindPrefix + f.Kind, Limit: f.Limit}}
	switch {
	case f.Open:
		queries = []journal.Query{{Open: true}}
	case f.Host != "":
		queries = []journal.Query{{Open: true}, {Target: f.Host, Limit: f.Limit}}
	case f.State != "": // the matches may be far apart
		queries[0].Limit = 0
	}

	l := jobLister{Service: s, filter: f, seen: map[string]bool{}, jobs: []Status{}}
	for _, q := range queries {
		if err := l.addQueryResults(ctx, q); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	if err := s.fillLastOwners(ctx, l.jobs); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return l.jobs, lifecycle.Wrap(l.readErr, "")
}

// fillLastOwners sets LastOwner of open jobs.
func (s *Service) fillLastOwners(ctx context.Context, jobs []Status) error {
	if !slices.ContainsFunc(jobs, func(j Status) bool { return j.State == lifecycle.StateOpen }) {
		return nil
	}

	heads, err := s.journal.Find(ctx, journal.Query{Open: true})
	if err != nil {
		return err
	}

	owners := map[string]string{}
	for _, h := range heads {
		owners[h.Run] = h.Owner
	}

	for i := range jobs {
		if jobs[i].State == lifecycle.StateOpen {
			jobs[i].LastOwner = owners[jobs[i].ID]
		}
	}
	return nil
}

// jobLister is the state of one call of List.
type jobLister struct {
	*Service
	filter  Filter
	seen    map[string]bool
	jobs    []Status
	readErr error
}

// addQueryResults adds the selected jobs among the results of a query, page by page.
func (l *jobLister) addQueryResults(ctx context.Context, q journal.Query) error {
	for {
		heads, err := l.journal.Find(ctx, q)
		if err != nil {
			return err
		}
		for _, head := range heads {
			if l.filter.Limit > 0 && len(l.jobs) >= l.filter.Limit {
				return nil
			}
			if journal.IsJob(head.Kind) && l.filter.State != "" && head.State != l.filter.State {
				continue
			}
			err := l.addJobOfRun(ctx, head)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if !errors.Is(err, lifecycle.NotFound) { // a job that was deleted or pruned is not an error
				l.readErr = errors.Join(l.readErr, err)
			}
		}

		if q.Limit <= 0 || len(heads) < q.Limit {
			return nil
		}
		q.After = heads[len(heads)-1].Run
	}
}

func (l *jobLister) addJobOfRun(ctx context.Context, head journal.RunSummary) error {
	id := head.Run
	if parent, ok := journal.JobOfRun(id, head.Target); ok {
		if l.seen[parent] || l.jobExists(ctx, parent) {
			id = parent
		}
	}

	if l.seen[id] {
		return nil
	}
	l.seen[id] = true

	status, err := l.getWithOwner(ctx, id)
	if err != nil {
		return err
	}
	if l.filter.matchesJob(status) {
		l.jobs = append(l.jobs, status)
	}
	return nil
}

func (s *Service) jobExists(ctx context.Context, id string) bool {
	run, err := journal.ReadStatus(ctx, s.journal, id)
	return err == nil && journal.IsJob(run.Kind)
}
