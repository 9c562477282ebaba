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

// jobFailure returns the error of a command that leaves a job in this state, with advice and exit
// code. driveErr is the result of driving the job here, if this process did.
func (a *app) jobFailure(ctx context.Context, s job.Status, driveErr error) error {
	f := &commandError{what: "job " + s.ID, err: s.Err(), result: stateName(s), hints: listHints(s)}
	f.next = a.listNextCommands(ctx, s)
	if s.State == lifecycle.StateOpen {
		f.err, f.result = driveErr, "stopped, and can be continued"
	} else {
		a.addNodeAdvice(ctx, s, f)
	}
	if f.err == nil { // an operation such as a drain succeeds, and leaves the node out of service
		a.printAdvice(f)
		return nil
	}
	if stuck := (*kube.StuckError)(nil); errors.As(driveErr, &stuck) {
		f.next = append(f.next, a.formatCommand("drain", stuck.Node, "--dry-run"))
	}
	switch {
	case needsPerson(s):
		f.code, f.result = exitNeedsHuman, "a person must check the node"
	case countState(s, job.HostDone) > 0:
		f.code, f.result = exitPartial, f.result+"; "+countHosts(s)
	case s.State != lifecycle.StateOpen && countState(s, job.HostRefused) == len(listFailed(s)) && exitCode(f.err) != exitFailed:
		f.result = "" // all hosts that were tried were refused: the error says so
	default:
		f.code = exitFailed
	}
	return f
}

func needsPerson(s job.Status) bool {
	return countState(s, job.HostNeedsHuman)+countState(s, job.HostUnknown) > 0
}

func listFailed(s job.Status) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return !h.State.IsFailure() })
}

// listHints returns the help of the steps that failed.
func listHints(s job.Status) (hints []string) {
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

// listNextCommands returns the commands that make sense in a job's state.
func (a *app) listNextCommands(ctx context.Context, s job.Status) []string {
	if s.NeedsHandover {
		return []string{a.moveCommand(ctx, s)}
	}
	next := []string{}
	for i, h := range listFailed(s) {
		if i < maxAdvised && len(h.Steps) > 0 {
			next = append(next, a.formatCommand("logs", h.Run))
		}
	}
	isSingleRun := s.Spec == nil // cannot be reopened
	switch {
	case s.State == lifecycle.StateOpen:
		next = append(next, a.formatCommand("continue", s.ID))
		if s.Kind == crus.JobKind && countState(s, job.HostRunning) > 0 {
			cancel := a.formatCommand("cancel", s.ID, "--reason", "TEXT")
			next = append(next, cancel+"   # or return drained nodes to service")
		}
	case s.State != lifecycle.StateDone && !isSingleRun:
		next = append(next, a.formatCommand("continue", s.ID)+"   # once the cause is corrected")
	}
	if anew := buildNewJobArgs(s); anew != nil {
		next = append(next, a.formatCommand(anew...)+"   # or plan anew; add the job's other flags")
	}
	if s.Err() != nil && len(next) == 0 {
		next = append(next, a.formatCommand("show", s.ID))
	}
	return next
}

// buildNewJobArgs returns the arguments of a new job for the nodes that an ended job has left. The
// result is nil while continuing may help: the job is not done, and no node has failed twice.
func buildNewJobArgs(s job.Status) []string {
	spec, err := job.SpecOf[ncn.Spec](s)
	isStuck := func(h job.HostStatus) bool { return h.Attempts > 1 || s.State == lifecycle.StateDone }
	if err != nil || s.State == lifecycle.StateOpen || !slices.ContainsFunc(listFailed(s), isStuck) {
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
	args := append(opCommand(spec.Op), hosts...)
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

// addNodeAdvice adds what an ended job has left on its nodes. Each node is asked, so addNodeAdvice
// does that only for failed hosts, and after the operations that leave nodes out of service.
func (a *app) addNodeAdvice(ctx context.Context, s job.Status, f *commandError) {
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
			f.next = append(f.next, a.listRepairCommands(n)...)
			continue
		}
		host := s.Hosts[slices.IndexFunc(s.Hosts, func(h job.HostStatus) bool { return h.Name == n.Node })]
		if commands := a.listRecoveryCommands(ctx, spec, host, n); host.State == job.HostRefused {
			f.next = append(commands, f.next...) // the job cannot go on before one of them
		} else {
			f.next = append(f.next, commands...)
		}
		if n.Armed {
			f.next = slices.Insert(f.next, 0, a.formatCommand("step", "disarm", n.Node))
		}
	}
}

// listRepairCommands returns the commands that repair the problems of a node.
func (a *app) listRepairCommands(n ncn.NodeState) (commands []string) {
	for _, p := range n.Problems {
		if p.Repair == "" {
			continue
		}
		args := append(opCommand(p.Repair), n.Node)
		if p.Unreachable {
			args = append(args, "--unreachable")
		}
		if command := a.formatCommand(args...); !slices.Contains(commands, command) {
			commands = append(commands, command)
		}
	}
	return commands
}
