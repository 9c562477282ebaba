package main

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// addAdviceOnOtherJobs adds the commands that get an open job out of the way of a refused command.
func (a *app) addAdviceOnOtherJobs(ctx context.Context, help advice.Text, err error) advice.Text {
	if locked, isLocked := errors.AsType[*lifecycle.LockedError](err); isLocked && len(help.Next) == 0 {
		if holder, ok := a.readOpenJob(ctx, locked.Run); ok {
			return a.adviseOnConflict(holder, locked.Resource)
		}
		return help.WithNext(a.suggest("show", locked.Run))
	}

	limit, isAtLimit := errors.AsType[*ncn.DisruptionLimitError](err)
	if !isAtLimit {
		return help
	}
	for _, locks := range groupInOrder(limit.Locks, func(l ncn.MaintenanceLock) string { return l.Job }) {
		if locks[0].State == ncn.LockFailed {
			help = help.WithNext(advice.Retry(a.formatNcnctlCommand("continue", locks[0].Job), afterFixingCause))
		}

		// Canceling releases only the locks of nodes that are still intact.
		holder, ok := a.readOpenJob(ctx, locks[0].Job)
		if ok && holder.Owner == "" && len(listDisruptedNodes(holder)) == 0 {
			cancel := a.suggestFor("to cancel the job that blocks this one", "cancel", holder.ID)
			help = help.WithNext(a.suggest("show", holder.ID))
			help.Alternatives = append(help.Alternatives, []advice.Command{cancel})
		}
	}
	return help
}

// readOpenJob returns the job that has the given ID or run, if it is open and can be read.
func (a *app) readOpenJob(ctx context.Context, run string) (_ job.Status, ok bool) {
	if a.site == nil {
		return job.Status{}, false
	}
	jobs := a.site.Jobs()
	id, _, err := jobs.Locate(ctx, run)
	if err != nil {
		return job.Status{}, false
	}
	s, err := jobs.Get(ctx, id, job.WithSteps)
	return s, err == nil && s.State == lifecycle.StateOpen
}

// adviseOnConflict returns the ways to make an open job release a node.
func (a *app) adviseOnConflict(holder job.Status, node string) advice.Text {
	own := a.renderAdvice(withCancelAdvice(holder))
	help := advice.Text{Next: own.Next, Alternatives: own.Alternatives}
	if holder.Owner != "" {
		help = help.WithNext(a.suggestFor("to wait for the job", "show", holder.ID, "--watch"))
	}

	isWaiting := func(h job.HostStatus) bool { return h.Name == node && h.State == job.HostWaiting }
	if len(jobNodeNames(holder)) > 1 && slices.ContainsFunc(holder.Hosts, isWaiting) {
		skip := a.suggestFor("to take only "+node+" out of the job", "skip", holder.ID, node)
		help.Alternatives = slices.Insert(help.Alternatives, 0, []advice.Command{skip})
	}
	return help.WithNext(a.suggest("show", holder.ID))
}

// withCancelAdvice offers to cancel an open job, unless its advice does so already.
func withCancelAdvice(s job.Status) job.Status {
	if s.State != lifecycle.StateOpen || s.Canceled != "" || hasRemedy(s, job.RemedyCancel) {
		return s
	}
	cancel := job.Advice{Remedy: job.RemedyCancel, Reason: "to cancel the job", Alternative: true}
	if nodes := listDisruptedNodes(s); len(nodes) > 0 {
		cancel.Reason += " and leave " + printable.JoinNames(nodes) + " unfinished"
	}
	s.Advice = append(slices.Clone(s.Advice), cancel)
	return s
}

// listDisruptedNodes returns the running nodes that the job may have begun to stop or erase.
func listDisruptedNodes(s job.Status) (nodes []string) {
	for _, h := range s.Hosts {
		if h.State == job.HostRunning && h.Disrupted {
			nodes = append(nodes, h.Name)
		}
	}
	return nodes
}
