package main

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file handles the selected nodes that need no work, such as those that do not meet --if.

// listSkippedNodes returns the nodes that the job will certainly leave alone. Any other idle node
// is checked again when its turn comes, so it needs confirmation.
func listSkippedNodes(p job.Preview) (skipped []string) {
	details, inJob := ncn.PreviewDetailsOf(p), jobHostNames(p.Job)
	for _, n := range details.Nodes {
		// A rollback keeps its idle nodes in the job, but does not check them again.
		isDecided := details.Idle || !slices.Contains(inJob, n.Node) || details.Op == ncn.OpRollback
		if isLeftAlone(n) && isDecided {
			skipped = append(skipped, n.Node)
		}
	}
	if len(skipped) == len(details.Nodes) && !details.Idle { // the job has other work
		return nil
	}
	return skipped
}

// affectedNodes returns the selected nodes that the job may change.
func (r jobReview) affectedNodes() []string { return withoutNames(r.hosts, r.skipped) }

func (r jobReview) skipsAllNodes() bool { return len(r.skipped) > 0 && len(r.skipped) == len(r.hosts) }

func withoutNames(names, omitted []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(omitted, name) })
}

// repeatsOpenJob reports whether the request may continue or pause an open job. The preview then
// does not show all the work: a node that has rebooted looks idle, but may still be cordoned.
func repeatsOpenJob(ctx context.Context, jobs *job.Service, r jobReview) bool {
	open, err := jobs.List(ctx, job.Filter{Open: true})
	if err != nil {
		return true // Submit reports the error
	}
	return slices.ContainsFunc(open, func(s job.Status) bool {
		isRelated := s.Operation == r.Job.Operation || r.skipsAllNodes()
		return isRelated && len(withoutNames(r.skipped, jobHostNames(s))) < len(r.skipped)
	})
}

// skipUnconfirmedNodes skips the nodes that were idle in the preview but need work now, because the
// user has not confirmed them.
func skipUnconfirmedNodes(ctx context.Context, jobs *job.Service, id string, r jobReview) error {
	leftOut := withoutNames(r.skipped, jobHostNames(r.Job))
	if len(leftOut) == 0 {
		return nil
	}

	status, err := jobs.Get(ctx, id)
	if err != nil {
		return err
	}
	for _, h := range status.Hosts {
		if h.State == job.HostWaiting && slices.Contains(leftOut, h.Name) {
			if err := jobs.Skip(ctx, id, h.Name, "it needed no work when the job was confirmed"); err != nil {
				return err
			}
		}
	}
	return nil
}

// reportNoWork ends a command that creates no job. A node that a failed job has left out of service
// needs no further reboot either, so it gets a warning.
func (a *app) reportNoWork(ctx context.Context, r jobReview) error {
	locks, _ := a.site.NCN.MaintenanceLocks(ctx) // a site need not have locks
	for _, lock := range locks {
		if slices.Contains(r.hosts, lock.Node) {
			a.stderr.printf("WARNING: %s is still locked for maintenance. For details, run:", lock.Node)
			a.stderr.printCommand(a.formatNcnctlCommand("show", lock.Node))
		}
	}

	data := map[string]any{"cluster": a.site.File.Cluster, "skipped": r.skipped}
	return a.printInOutputFormat(data, func() { a.printNotice(describeNoWork(r.Job.Operation)) })
}

func describeNoWork(operation string) string {
	if operation == string(ncn.OpMaintain) {
		return "No nodes need maintenance."
	}
	return "No nodes need a " + operation + "."
}

// printNotice prints a sentence that is not about a failure, unless --quiet is set.
func (a *app) printNotice(text string) {
	if !a.Quiet {
		a.stderr.printParagraph("%s", text)
	}
}
