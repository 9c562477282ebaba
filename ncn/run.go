package ncn

import (
	"cmp"
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// runOp runs an operation on the node, as a job. verb is the name of the calling function, for
// errors.
func (h Host) runOp(ctx context.Context, verb string, op Op, opts []Option) error {
	o, err := newRequest(op, []string{h.Name}, opts)
	if err := cmp.Or(h.checkSiteHasInventory(), err, o.spec.Check()); err != nil {
		return wrapRefusal(err, h.Name)
	}
	node, err := h.site.findNode(ctx, h.Name)
	if err == nil {
		err = h.site.CheckNotLocal(op, node.Name) // the job would stay open for another driver
	}
	if err != nil {
		return wrapRefusal(err, h.Name)
	}
	jobs := h.site.newJobService(o.report)
	var submit []job.Option
	if op == OpValidate || len(o.report) > 0 { // an equal job has older results, and reports to others
		submit = append(submit, job.WithID(h.site.newRunID()))
	}
	err = jobs.Run(ctx, o.spec, submit...)
	return lifecycle.Wrap(errorOfFailedHost(ctx, jobs, err), node.Name)
}

// newJobService returns the service for the job of a verb. Without Site.Journal, that job has a
// journal of its own, in memory.
func (s *Site) newJobService(report []func(*Report)) *job.Service {
	site := *s
	if isNil(site.Journal) {
		site.Journal = journal.NewMemory()
	}
	jobs := job.New(site.Journal, job.Define(newDefinition(&site, report)))
	jobs.PollInterval = site.PollInterval
	return jobs
}

// errorOfFailedHost turns the error of a job of one node into the state and the cause of the host
// that has failed. The result still names the job.
func errorOfFailedHost(ctx context.Context, jobs *job.Service, err error) error {
	ended, hasBegun := errors.AsType[*lifecycle.StateError](err)
	switch {
	case err == nil:
		return nil
	case !hasBegun:
		return wrapRefusal(err, "")
	case ended.State == lifecycle.StateOpen, ended.State == lifecycle.StateRefused:
		return err
	}
	end, ok := errors.AsType[*rollout.EndError](err)
	if !ok || len(end.Hosts) == 0 { // another process has driven the host
		status, _ := jobs.Get(ctx, ended.Run)
		if status.ID == "" {
			return err
		}
		return cmp.Or(status.Err(), err)
	}
	cause := &lifecycle.StateError{Run: ended.Run, State: lifecycle.StateRefused, Err: end.Hosts[0]}
	if run, ok := errors.AsType[*lifecycle.StateError](cause.Err); ok {
		cause.State, cause.Err = run.State, run.Err
	}
	return &lifecycle.Error{Kind: lifecycle.KindOf(end.Hosts[0]), Err: cause}
}

// wrapRefusal marks an error as a refusal: it occurred before any change.
func wrapRefusal(err error, host string) error {
	if err == nil {
		return nil
	}
	cause := &lifecycle.StateError{State: lifecycle.StateRefused, Err: err}
	return &lifecycle.Error{Host: host, Kind: lifecycle.KindOf(err), Err: cause}
}
