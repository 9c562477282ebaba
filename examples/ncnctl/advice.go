package main

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
)

// jobErrorWithAdvice returns the command's error, with advice and an exit code, for a job in state
// s. runErr is the result of running the job, if this process ran it.
func (a *app) jobErrorWithAdvice(s job.Status, runErr error) error {
	f := &commandError{what: "job " + s.ID, err: s.Err(), result: s.Activity}
	f.help = a.renderAdvice(s)
	if s.State == lifecycle.StateOpen {
		f.err, f.result = runErr, describeOpenJob(s, runErr)
	}
	if f.err == nil { // a successful drain, for example, still leaves the node out of service
		printAdvice(a.stderr, f.help)
		return nil
	}

	if stuck := (*kube.StuckError)(nil); errors.As(errors.Join(runErr, f.err), &stuck) {
		f.help.Details = append(f.help.Details, a.suggest("drain", stuck.Node, "--dry-run"))
	}
	f.help = f.help.WithNext(a.suggest("show", s.ID))
	f.blameOneHost(s)

	allRefused := countHostsInState(s, job.HostRefused) == len(listFailedHosts(s))
	switch {
	case s.State == lifecycle.StateOpen && hasRemedy(s, job.RemedyOtherProgram):
		f.code, f.result = exitFailed, "only another program can continue it"
	case anyHostNeedsAttention(s):
		f.code, f.result = exitNeedsAttention, "an operator must check the node"
	case exitCodeForError(f.err) == exitDeferred:
		f.result += "; " + formatHostStateCounts(s)
	case countHostsInState(s, job.HostDone) > 0:
		f.code, f.result = exitPartial, f.result+"; "+formatHostStateCounts(s)
	case s.State != lifecycle.StateOpen && allRefused && exitCodeForError(f.err) != exitFailed:
		f.result = "" // every attempted node was refused, and the error already says so
	case s.State == lifecycle.StateDeferred: // the job was canceled later, or tolerated a failure
		f.code, f.result = exitFailed, f.result+"; "+formatHostStateCounts(s)
	default:
		f.code = exitFailed
	}
	return f
}

// blameOneHost selects the node that a job's error reports on. The job's table shows the causes for
// the other nodes.
func (f *commandError) blameOneHost(s job.Status) {
	f.host = hostOfError(f.err)
	deferred := advice.DeferredHosts(s)
	if lifecycle.StateOf(f.err) == lifecycle.StateDeferred && len(deferred) > 0 {
		f.host = deferred[0].Name
		f.cause = f.host + ": " + describeHostProgress(deferred[0])
	}
	for _, h := range s.Hosts {
		if h.Name == f.host && s.Kind == (crus.Spec{}).JobKind() {
			f.state = h.Name + ": not rebooted"
			if crus.HasBegunReboot(h) {
				f.state = h.Name + ": its reboot has started, but its upgrade is not finished"
			}
		}
	}
}

func anyHostNeedsAttention(s job.Status) bool {
	return countHostsInState(s, job.HostNeedsAttention)+countHostsInState(s, job.HostUnknown) > 0
}

func listFailedHosts(s job.Status) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return !h.State.IsFailure() })
}

func hasRemedy(s job.Status, remedy job.Remedy) bool {
	return slices.ContainsFunc(s.Advice, func(a job.Advice) bool { return a.Remedy == remedy })
}

// renderAdvice returns a job's advice as hints and commands for this site.
func (a *app) renderAdvice(s job.Status) advice.Text {
	movesJournal := s.NeedsHandover && a.site.File.JournalEtcd == nil
	return advice.Render(s, movesJournal, a.formatNcnctlCommand)
}

// findJobHoldingCordon returns the unfinished job that has left a node cordoned, or "".
func (a *app) findJobHoldingCordon(ctx context.Context, jobs *job.Service, host string) string {
	states, err := a.site.NCN.NodeStates(ctx, host)
	if err != nil {
		return ""
	}
	if len(states) != 1 { // a job's host is not always a node
		return ""
	}
	id := states[0].HeldBy()
	status, err := jobs.Get(ctx, id)
	if err != nil {
		return ""
	}
	if status.State == lifecycle.StateDone {
		return ""
	}
	return id
}
