package crus

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Sessions is the service of the CRUS API: sessions that outlive the program that asked for them. Its methods are safe for
// concurrent use.
//
//	sessions := &crus.Sessions{Template: crus.Session{Groups: groups, Boot: boot, WLM: wlm}}
//	sessions.Jobs = &rollout.Jobs{Journal: journal, Make: sessions.Make}
//	go sessions.Jobs.Serve(ctx)
//
// Sessions.Jobs pauses, resumes and watches sessions.
type Sessions struct {
	// Jobs keeps and drives the sessions. Its Make calls [Sessions.Make] for jobs of [JobKind].
	Jobs *rollout.Jobs
	// Template has the transports and the deadlines of every session. Its ID and Spec are replaced.
	Template Session
}

// Make returns the rollout of a session for [rollout.Jobs.Make]. Jobs of another kind are [lifecycle.NotFound].
func (s *Sessions) Make(_ context.Context, job rollout.Job) (*rollout.Rollout, error) {
	return s.Template.from(job)
}

// Create begins a session. A wrong Spec is [lifecycle.Invalid] with [FieldErrors], see [Session.Rollout]. While an unfinished session
// uses one of the groups, the error is a [lifecycle.Conflict] with a [lifecycle.LockedError] that names that session. The options are those of
// [rollout.Jobs.Create]. The status is that of the beginning, with the state [Created].
func (s *Sessions) Create(ctx context.Context, spec Spec, opts ...lifecycle.Option) (Status, error) {
	const op = "crus.Sessions.Create"
	session := s.Template
	session.Spec = spec
	a, release, err := session.reserve(ctx, s.Jobs)
	if err != nil {
		return Status{}, lifecycle.Wrap(err, op, "")
	}
	defer release()
	text, _ := json.Marshal(a) // strings and numbers
	job := rollout.Job{Kind: JobKind, Args: text}
	id, err := s.Jobs.Create(ctx, job, opts...)
	if err != nil {
		return Status{}, lifecycle.Wrap(err, op, "")
	}
	return Summarize(rollout.Status{Status: lifecycle.Status{Run: id, State: lifecycle.Open}, Job: job}, nil), nil
}

// Get returns a session. One that does not exist, or was deleted and has ended, is [lifecycle.NotFound].
func (s *Sessions) Get(ctx context.Context, id string) (Status, error) {
	const op = "crus.Sessions.Get"
	job, err := s.Jobs.Get(ctx, id)
	if err == nil && job.Job.Kind != JobKind || errors.Is(err, lifecycle.Invalid) {
		err = lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no session %q", id)
	}
	if err != nil {
		return Status{}, lifecycle.Wrap(err, op, "")
	}
	status, err := s.summarize(ctx, job)
	return status, lifecycle.Wrap(err, op, "")
}

func (s *Sessions) summarize(ctx context.Context, job rollout.Status) (Status, error) {
	steps := make([]lifecycle.Status, len(job.Hosts.Hosts))
	for i, host := range job.Hosts.Hosts {
		if host.Attempts == 0 {
			continue
		}
		var err error
		steps[i], err = lifecycle.StatusOf(ctx, s.Jobs.Journal, rollout.RunID(job.Run, host.Host))
		if err != nil && !errors.Is(err, lifecycle.NotFound) { // else its plan is about to be recorded
			return Status{}, err
		}
	}
	return Summarize(job, steps), nil
}

// List returns all sessions, oldest first. Sessions that cannot be read are left out, and named in the error.
func (s *Sessions) List(ctx context.Context) ([]Status, error) {
	jobs, damaged := s.Jobs.List(ctx, func(j rollout.Status) bool { return j.Job.Kind == JobKind })
	all := []Status{}
	for _, job := range jobs {
		status, err := s.summarize(ctx, job)
		if err != nil {
			damaged = errors.Join(damaged, err)
			continue
		}
		all = append(all, status)
	}
	return all, lifecycle.Wrap(damaged, "crus.Sessions.List", "")
}

// Delete cancels a session: nodes that wait for jobs to end return to service, nodes that boot are waited for, and no further node
// is touched. The session is gone once it has ended. The status is that of a moment before, with the state [Deleting].
func (s *Sessions) Delete(ctx context.Context, id, actor string) (Status, error) {
	const op = "crus.Sessions.Delete"
	status, err := s.Get(ctx, id)
	if err == nil {
		err = s.Jobs.Delete(ctx, id, actor, "the session was deleted")
	}
	if err != nil {
		return Status{}, lifecycle.Wrap(err, op, "")
	}
	status.State = Deleting
	return status, nil
}
