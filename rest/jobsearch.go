package rest

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// findJobs returns the job that the query names or, without a name, the jobs that match both the
// query and the filter. Unreadable jobs are reported as by [job.Service.List].
func (s *Server) findJobs(c *apiCall, query url.Values, filter job.Filter) ([]job.Status, error) {
	name, text, after := query.Get("name"), query.Get("search"), query.Get("after")
	switch {
	case name != "":
		return s.findNamedJob(c.Context(), name)
	case text != "" || after != "":
		return s.searchJobs(c.Context(), text, after, filter)
	}
	return s.Jobs.List(c.Context(), filter)
}

func (s *Server) findNamedJob(ctx context.Context, name string) ([]job.Status, error) {
	id, _, err := s.Jobs.Locate(ctx, name)
	if err != nil {
		return nil, err
	}
	status, err := s.Jobs.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	return []job.Status{status}, nil
}

// searchJobs returns the jobs whose ID contains text, and that are older than the job after. It
// selects them by the journal's summaries, so that it reads only the jobs that it returns.
func (s *Server) searchJobs(ctx context.Context, text, after string, filter job.Filter) ([]job.Status, error) {
	if s.Site.Journal == nil {
		return nil, lifecycle.Precondition.Errorf("cannot search the jobs, because the site has no journal")
	}
	heads, err := s.Site.Journal.Find(ctx, journal.Query{Kind: journal.JobKindPrefix, After: after})
	if errors.Is(err, lifecycle.NotFound) {
		return nil, lifecycle.NotFound.Errorf("there is no job %.80q to list after: start at the first page", after)
	}
	if err != nil {
		return nil, err
	}

	jobs := []job.Status{}
	var damage error
	for _, head := range heads {
		if len(jobs) == filter.Limit {
			break
		}
		hasText := strings.Contains(strings.ToLower(head.Run), strings.ToLower(text))
		hasState := filter.State == "" || head.State == filter.State
		if !hasText || !hasState || filter.Open && head.State != lifecycle.StateOpen {
			continue
		}

		status, err := s.Jobs.Get(ctx, head.Run)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err == nil:
			jobs = append(jobs, status)
		case !errors.Is(err, lifecycle.NotFound): // a job that was deleted or pruned is not an error
			damage = errors.Join(damage, err)
		}
	}
	return jobs, damage
}
