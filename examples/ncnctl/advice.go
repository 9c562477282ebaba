package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// jobErrorWithAdvice returns the error of a command that leaves a job in this state, with advice
// and exit code. driveErr is the result of driving the job here, if this process did.
func (a *app) jobErrorWithAdvice(ctx context.Context, s job.Status, driveErr error) error {
	f := &commandError{what: "job " + s.ID, err: s.Err(), result: s.Activity}
	f.hints, f.next = a.renderAdvice(ctx, s)
	if s.State == lifecycle.StateOpen {
		f.err, f.result = driveErr, describeOpenJob(s, driveErr)
	}
	if f.err == nil { // an operation such as a drain succeeds, and leaves the node out of service
		a.printAdvice(f)
		return nil
	}
	if stuck := (*kube.StuckError)(nil); errors.As(errors.Join(driveErr, f.err), &stuck) {
		f.next = append(f.next, a.formatNcnctlCommand("drain", stuck.Node, "--dry-run"))
	}
	if len(f.next) == 0 {
		f.next = []string{a.formatNcnctlCommand("show", s.ID)}
	}
	switch {
	case s.State == lifecycle.StateOpen && hasRemedy(s, job.RemedyOtherProgram):
		f.code, f.result = exitFailed, "only another program can continue it"
	case anyHostNeedsHuman(s):
		f.code, f.result = exitNeedsHuman, "a person must check the node"
	case exitCodeForError(f.err) == exitDeferred:
		f.result += "; " + formatHostStateCounts(s)
	case countHostsInState(s, job.HostDone) > 0:
		f.code, f.result = exitPartial, f.result+"; "+formatHostStateCounts(s)
	case s.State != lifecycle.StateOpen && countHostsInState(s, job.HostRefused) == len(listFailedHosts(s)) &&
		exitCodeForError(f.err) != exitFailed:
		f.result = "" // all hosts that were tried were refused: the error says so
	case s.State == lifecycle.StateDeferred: // and canceled since, or with a tolerated failure
		f.code, f.result = exitFailed, f.result+"; "+formatHostStateCounts(s)
	default:
		f.code = exitFailed
	}
	return f
}

func anyHostNeedsHuman(s job.Status) bool {
	return countHostsInState(s, job.HostNeedsHuman)+countHostsInState(s, job.HostUnknown) > 0
}

func listFailedHosts(s job.Status) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return !h.State.IsFailure() })
}

func hasRemedy(s job.Status, remedy job.Remedy) bool {
	return slices.ContainsFunc(s.Advice, func(a job.Advice) bool { return a.Remedy == remedy })
}

// renderAdvice returns the advice of a job as things to check, and as commands for this site.
func (a *app) renderAdvice(ctx context.Context, s job.Status) (hints, commands []string) {
	moveTo := ""
	if s.NeedsHandover && a.site.File.JournalEtcd == nil { // a journal in etcd needs no move
		moveTo = a.chooseNodeForHandover(ctx, s)
	}
	return advice.Render(s, moveTo, a.formatNcnctlCommand)
}

// formatRepairCommands returns the commands for the problems of a node.
func (a *app) formatRepairCommands(n ncn.NodeState) (commands []string) {
	for _, p := range n.Problems {
		spec := ncn.Spec{Op: p.Repair, Hosts: []string{n.Node}}
		switch {
		case n.Errors["backups"] != "" && p.Repair != ncn.OpDisarm: // the node may lack its files
			commands = append(commands, a.formatNcnctlCommand("doctor")+"   # repair the backup store first")
		case p.Job != "":
			commands = append(commands, a.formatNcnctlCommand("continue", p.Job))
		case p.Force:
			spec.Force = "REASON"
			commands = append(commands, a.formatNcnctlCommand(advice.Arguments(spec)...)+"   # look at the node first")
		case p.Unreachable:
			if n.Power == power.Off {
				commands = append(commands, a.formatNcnctlCommand("power", "on", n.Node)+
					"   # try this first: a node that answers loses nothing")
			}
			spec.Consent = map[string]ncn.Consent{n.Node: {Unreachable: true}}
			commands = append(commands, a.formatNcnctlCommand(advice.Arguments(spec)...)+
				"   # loses all changes since its last backup")
		default:
			commands = append(commands, a.formatNcnctlCommand(advice.Arguments(spec)...))
		}
	}
	return slices.Compact(commands)
}

// findJobHoldingCordon returns the unfinished job that has left a node cordoned, or "".
func (a *app) findJobHoldingCordon(ctx context.Context, jobs *job.Service, host string) string {
	states, err := a.site.NCN.NodeStates(ctx, host)
	if err != nil || len(states) != 1 { // the host of a job may be no node
		return ""
	}
	id, _ := journal.JobOfRun(strings.TrimPrefix(states[0].CordonedBy, "drain/"), host)
	if e := states[0].Outage; e != nil && e.State != ncn.OutageWaiting {
		id = e.Job
	}
	for _, p := range states[0].Problems {
		id = cmp.Or(p.Job, id)
	}
	if status, err := jobs.Get(ctx, id); err != nil || status.State == lifecycle.StateDone {
		return ""
	}
	return id
}
