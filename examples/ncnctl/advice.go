package main

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// maxAdvised is the number of failed hosts that get advice of their own.
const maxAdvised = 3

// jobErrorWithAdvice returns the error of a command that leaves a job in this state, with advice
// and exit code. driveErr is the result of driving the job here, if this process did.
func (a *app) jobErrorWithAdvice(ctx context.Context, s job.Status, driveErr error) error {
	f := &commandError{what: "job " + s.ID, err: s.Err(), result: jobStateOrPaused(s), hints: listFailedStepHints(s)}
	f.next = a.suggestCommandsForJob(ctx, s)
	if s.State == lifecycle.StateOpen {
		f.err, f.result = driveErr, "stopped, and can be continued"
	} else {
		a.addNodeRepairAdvice(ctx, s, f)
	}
	if f.err == nil { // an operation such as a drain succeeds, and leaves the node out of service
		a.printAdvice(f)
		return nil
	}
	if stuck := (*kube.StuckError)(nil); errors.As(driveErr, &stuck) {
		f.next = append(f.next, a.formatNcnctlCommand("drain", stuck.Node, "--dry-run"))
	}
	switch {
	case anyHostNeedsHuman(s):
		f.code, f.result = exitNeedsHuman, "a person must check the node"
	case countHostsInState(s, job.HostDone) > 0:
		f.code, f.result = exitPartial, f.result+"; "+formatHostStateCounts(s)
	case s.State != lifecycle.StateOpen && countHostsInState(s, job.HostRefused) == len(listFailedHosts(s)) &&
		exitCodeForError(f.err) != exitFailed:
		f.result = "" // all hosts that were tried were refused: the error says so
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

// listFailedStepHints returns the help of the steps that failed.
func listFailedStepHints(s job.Status) (hints []string) {
	for _, h := range s.Hosts {
		for _, step := range h.Steps {
			hint := step.ID + ": " + step.Help
			if step.Outcome == lifecycle.OutcomeFailed && step.Help != "" && !slices.Contains(hints, hint) {
				hints = append(hints, hint)
			}
		}
	}
	return hints
}

// suggestCommandsForJob returns the commands that make sense in a job's state.
func (a *app) suggestCommandsForJob(ctx context.Context, s job.Status) []string {
	if s.NeedsHandover {
		return []string{a.suggestHandoverCommand(ctx, s)}
	}
	next := []string{}
	for i, h := range listFailedHosts(s) {
		if i < maxAdvised && len(h.Steps) > 0 {
			next = append(next, a.formatNcnctlCommand("logs", h.Run))
		}
	}
	isSingleRun := s.Spec == nil // cannot be reopened
	switch {
	case s.State == lifecycle.StateOpen:
		next = append(next, a.formatNcnctlCommand("continue", s.ID))
		if s.Kind == crus.JobKind && countHostsInState(s, job.HostRunning) > 0 {
			cancel := a.formatNcnctlCommand("cancel", s.ID, "--reason", "TEXT")
			next = append(next, cancel+"   # or return drained nodes to service")
		}
	case s.State != lifecycle.StateDone && !isSingleRun:
		next = append(next, a.formatNcnctlCommand("continue", s.ID)+"   # once the cause is corrected")
	}
	if anew := argsForRemainingHosts(s); anew != nil {
		next = append(next, a.formatNcnctlCommand(anew...)+"   # or plan anew; add the job's other flags")
	}
	if s.Err() != nil && len(next) == 0 {
		next = append(next, a.formatNcnctlCommand("show", s.ID))
	}
	return next
}

// argsForRemainingHosts returns the arguments of a new job for the nodes that an ended job has
// left. The result is nil while continuing may help: the job is not done, and no node has failed
// twice.
func argsForRemainingHosts(s job.Status) []string {
	spec, err := job.SpecOf[ncn.Spec](s)
	isStuck := func(h job.HostStatus) bool { return h.Attempts > 1 || s.State == lifecycle.StateDone }
	if err != nil || s.State == lifecycle.StateOpen || !slices.ContainsFunc(listFailedHosts(s), isStuck) {
		return nil
	}
	var hosts []string
	for _, h := range s.Hosts {
		if h.State != job.HostDone && h.State != job.HostSkipped && slices.Contains(spec.Hosts, h.Name) {
			hosts = append(hosts, h.Name)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	if spec.Op == ncn.OpUpgrade { // it refuses an unused image, and only validates the nodes that are done
		hosts = nil
		for _, h := range s.Hosts {
			if h.State != job.HostSkipped && slices.Contains(spec.Hosts, h.Name) {
				hosts = append(hosts, h.Name)
			}
		}
	}
	args := append(subcommandForOp(spec.Op), hosts...)
	if spec.Image != nil {
		args = append(args, "--image", spec.Image.Path+":"+spec.Image.Version)
	}
	if spec.WorkerImage != nil {
		args = append(args, "--worker-image", spec.WorkerImage.Path+":"+spec.WorkerImage.Version)
	}
	if spec.StorageImage != nil {
		args = append(args, "--storage-image", spec.StorageImage.Path+":"+spec.StorageImage.Version)
	}
	return args
}

// addNodeRepairAdvice adds what an ended job has left on its nodes. Each node is asked, so
// addNodeRepairAdvice does that only for failed hosts, and after the operations that leave nodes
// out of service.
func (a *app) addNodeRepairAdvice(ctx context.Context, s job.Status, f *commandError) {
	spec, err := job.SpecOf[ncn.Spec](s)
	if err != nil {
		return
	}
	var hosts []string
	for _, h := range s.Hosts {
		isLeftOut := h.State == job.HostDone && (spec.Op == ncn.OpDrain || spec.Op == ncn.OpWipe)
		needsAdvice := h.State.IsFailure() && (h.State != job.HostRefused || spec.Op.Rebuilds())
		if (isLeftOut || needsAdvice) && slices.Contains(spec.Hosts, h.Name) {
			hosts = append(hosts, h.Name)
		}
	}
	if len(hosts) == 0 {
		return
	}
	states, _ := a.site.NCN.NodeStates(ctx, hosts[:min(len(hosts), maxAdvised)]...) // advice is optional
	for _, n := range states {
		for _, p := range n.Problems {
			f.hints = append(f.hints, n.Node+": "+p.Description)
		}
		if !spec.Op.Rebuilds() {
			f.next = append(f.next, a.suggestNodeRepairCommands(n)...)
			continue
		}
		host := s.Hosts[slices.IndexFunc(s.Hosts, func(h job.HostStatus) bool { return h.Name == n.Node })]
		if commands := a.suggestFailedRebuildCommands(ctx, spec, host, n); host.State == job.HostRefused {
			f.next = append(commands, f.next...) // the job cannot go on before one of them
		} else {
			f.next = append(f.next, commands...)
		}
		if n.Armed {
			f.next = slices.Insert(f.next, 0, a.formatNcnctlCommand("step", "disarm", n.Node))
		}
	}
}

// suggestNodeRepairCommands returns the commands that repair the problems of a node.
func (a *app) suggestNodeRepairCommands(n ncn.NodeState) (commands []string) {
	for _, p := range n.Problems {
		if p.Repair == "" {
			continue
		}
		args := append(subcommandForOp(p.Repair), n.Node)
		if p.Unreachable {
			args = append(args, "--unreachable")
		}
		if command := a.formatNcnctlCommand(args...); !slices.Contains(commands, command) {
			commands = append(commands, command)
		}
	}
	return commands
}
