package api

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

func isJob(job rollout.Job, kind string) bool {
	o, err := site.ParseOrder(job)
	return err == nil && (kind == "" || o.Job && o.Verb == kind)
}

// start writes a request to the journal, and returns the ID of its job. If an open job does the same already, start returns the
// ID of that job.
func (s *Server) start(c *Call, o site.Order) (string, error) {
	hosts, err := s.Site.Hosts(c.Context(), o.Hosts...)
	if err != nil {
		return "", err
	}
	o.Hosts = nil
	for _, h := range hosts {
		o.Hosts = append(o.Hosts, h.Name)
	}
	o.Actor, o.Request = c.Actor, c.ID
	s.creating.Lock()
	defer s.creating.Unlock()
	return s.Jobs.Order(context.WithoutCancel(c.Context()), o) // a client that hangs up leaves no half of a record
}

// do runs a verb on the node that the path names. do waits for the end of the job and returns "ok", unless the client prefers
// an answer at once.
func (s *Server) do(c *Call, o site.Order) (string, error) {
	o.Hosts = []string{c.PathValue("hostname")}
	id, err := s.start(c, o)
	if err != nil {
		return "", err
	}
	if strings.Contains(c.Request.Header.Get("Prefer"), "respond-async") {
		c.Reply.Set("Preference-Applied", "respond-async")
		c.Accepted("/operations/" + id)
		return "accepted", nil
	}
	return "ok", s.finish(c.Context(), id)
}

// lookEvery is how often a request that waits looks at its job's records.
const lookEvery = 50 * time.Millisecond

// finish waits until a job has ended, and returns why it failed.
func (s *Server) finish(ctx context.Context, id string) error {
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	for {
		j, err := s.Jobs.Get(ctx, id)
		if err == nil && j.State != lifecycle.Open {
			return s.failure(ctx, j)
		}
		switch {
		case errors.Is(err, lifecycle.NotFound): // an unknown job, but no unknown node
			return lifecycle.Errorf(lifecycle.Internal, "", "", "operation %s was canceled and deleted: look at the node", id)
		case err != nil && !lifecycle.KindOf(err).Temporary():
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return lifecycle.Errorf(lifecycle.Unavailable, "", "", "the operation continues, and GET /operations/%s tells its end: %w", id, ctx.Err())
		}
	}
}

// failure returns why a job failed: the error of the first node that failed. failure returns nil when the job is done and no
// node failed. When a node refused the site's credentials, the kind is Internal, so that the caller does not take the error for
// one about the caller's token.
func (s *Server) failure(ctx context.Context, j rollout.Status) error {
	for _, h := range j.Hosts.Hosts {
		if h.Outcome != lifecycle.OutcomeFailed {
			continue
		}
		kind, message := h.Kind, h.Message
		if kind == lifecycle.Unauthenticated || kind == lifecycle.Denied {
			kind = lifecycle.Internal
		}
		run, _ := lifecycle.StatusOf(ctx, s.Site.Journal, rollout.RunID(j.Run, h.Host)) // a node whose plan was refused has none
		for _, step := range run.Steps {
			if step.Outcome == lifecycle.OutcomeFailed {
				message = step.ID + ": " + step.Message
				break
			}
		}
		return &lifecycle.Error{Kind: kind, Err: errors.New(message)}
	}
	if j.State == lifecycle.Done {
		return nil
	}
	return lifecycle.Errorf(lifecycle.Internal, "", "", "%s: %s", j.State, j.Message)
}

// Job is the present state of a job.
type Job struct {
	ID      string            `json:"id,omitempty"` // a dry run has none
	Kind    string            `json:"kind"`
	State   string            `json:"state"`
	Message string            `json:"message,omitempty"` // how it ended, or why no further node starts
	Labels  map[string]string `json:"labels,omitempty"`
	Began   time.Time         `json:"began,omitzero"`
	Last    time.Time         `json:"last,omitzero"`
	Hosts   []JobHost         `json:"hosts"`
}

// JobHost is the present state of a job on one node.
type JobHost struct {
	Host    string    `json:"host"`
	State   string    `json:"state"` // "waiting", "running" or an outcome
	Message string    `json:"message,omitempty"`
	Steps   []JobStep `json:"steps,omitempty"`
}

// JobStep is one step of a node's run.
type JobStep struct {
	ID      string `json:"id"`
	Summary string `json:"summary"`
	Outcome string `json:"outcome,omitempty"`
	Message string `json:"message,omitempty"`
}

func view(s rollout.Status) Job {
	j := Job{
		ID: s.Run, Kind: strings.TrimPrefix(s.Job.Kind, site.OrderKind), State: string(s.State), Message: s.Message, Labels: s.Job.Labels,
		Began: s.Began, Last: s.Last, Hosts: []JobHost{},
	}
	for _, h := range s.Hosts.Hosts {
		state := string(h.Outcome)
		if state == "" {
			state = "running"
			if h.Started.IsZero() {
				state = "waiting"
			}
		}
		j.Hosts = append(j.Hosts, JobHost{Host: h.Host, State: state, Message: h.Message})
	}
	return j
}

// job returns the job with this ID, with the steps of each node. The job must be of this kind, unless kind is "".
func (s *Server) job(ctx context.Context, kind, id string) (Job, error) {
	status, err := s.Jobs.Get(ctx, id)
	if err == nil && !isJob(status.Job, kind) || errors.Is(err, lifecycle.Invalid) {
		err = lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no %s %s", cmp.Or(kind, "such")+" job", id)
	}
	if err != nil {
		return Job{}, err
	}
	j := view(status)
	for i, h := range j.Hosts {
		run, err := lifecycle.StatusOf(ctx, s.Site.Journal, rollout.RunID(id, h.Host))
		if errors.Is(err, lifecycle.NotFound) {
			if h.State == "running" {
				j.Hosts[i].Message = "is being planned, or waits until another run leaves the node"
			}
			continue
		}
		if err != nil {
			return Job{}, err
		}
		for _, step := range run.Steps {
			outcome := string(step.Outcome)
			if step.Begun {
				outcome = "begun"
			}
			j.Hosts[i].Steps = append(j.Hosts[i].Steps, JobStep{ID: step.ID, Summary: step.Summary, Outcome: outcome, Message: step.Message})
		}
	}
	return j, nil
}

// dryRun returns the steps that a job would take on each node, as far as they can be foreseen now.
func (s *Server) dryRun(c *Call, o site.Order) (Job, error) {
	c.Code = 200
	hosts, err := s.Site.Hosts(c.Context(), o.Hosts...)
	if err != nil {
		return Job{}, err
	}
	job, err := o.Record()
	if err != nil {
		return Job{}, err
	}
	r, err := s.Jobs.Make(c.Context(), job)
	if err != nil {
		return Job{}, err
	}
	j := Job{Kind: o.Verb, State: "dry run", Labels: o.Labels, Hosts: []JobHost{}}
	for _, h := range hosts {
		p, err := r.Plan(c.Context(), h.Name)
		if err != nil {
			return Job{}, err
		}
		steps, err := lifecycle.DryRun(c.Context(), p)
		if err != nil {
			return Job{}, err
		}
		host := JobHost{Host: h.Name, State: "waiting"}
		for _, f := range steps {
			host.Steps = append(host.Steps, JobStep{ID: f.Step, Summary: f.Summary, Outcome: string(f.Verdict), Message: f.Detail})
		}
		j.Hosts = append(j.Hosts, host)
	}
	return j, nil
}
