package ncn

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runquery"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// listSkippedNodes returns the idle nodes that the job will not check again. It returns none if it
// cannot read the journal.
func (b batch) listSkippedNodes(ctx context.Context, details *PreviewDetails) (skipped []string) {
	inJob := hostsOf(b.members)
	for _, n := range details.Nodes {
		// A rollback keeps its idle nodes in the job, but does not check them again.
		isDecided := details.Idle || !slices.Contains(inJob, n.Node) || b.spec.Op == OpRollback
		if n.Idle && n.Err == nil && isDecided {
			skipped = append(skipped, n.Node)
		}
	}
	if len(skipped) == 0 || b.mayContinueOpenJob(ctx, skipped) {
		return nil
	}

	if len(skipped) == len(details.Nodes) {
		pauses, err := listJobsInstallingRejectedImages(ctx, job.New(b.site.Journal), b.spec, b.exportFacts())
		if !details.Idle || len(pauses) > 0 || err != nil {
			return nil
		}
	}
	return skipped
}

// mayContinueOpenJob reports whether the request may continue an open job. The preview then does
// not show all the work: a node that has rebooted looks idle, but may still be cordoned.
func (b batch) mayContinueOpenJob(ctx context.Context, idle []string) bool {
	request, encodeErr := json.Marshal(b.spec)
	open, err := job.New(b.site.Journal).List(ctx, job.Filter{Open: true})
	isUnfinished := func(h job.HostStatus) bool { return h.State == job.HostRunning && slices.Contains(idle, h.Name) }
	return encodeErr != nil || err != nil || slices.ContainsFunc(open, func(s job.Status) bool {
		// The spec of an open job may have been updated, for example with a waiver.
		return bytes.Equal(s.Spec, request) || slices.ContainsFunc(s.Hosts, isUnfinished)
	})
}

// needsNoRepair reports whether a power-on, an unlock or an uncordon would certainly do nothing. It
// returns false if it cannot read the nodes' states or the journal.
func (s *boundSite) needsNoRepair(ctx context.Context, spec Spec, nodes []NodePreview) bool {
	isRepair := spec.Op == OpPowerOn || spec.Op == OpUncordon || spec.Op == OpUnlock && spec.Force == ""
	isRefused := slices.ContainsFunc(nodes, func(n NodePreview) bool { return n.Err != nil })
	if !isRepair || isRefused || len(spec.Actions)+len(spec.Checks) > 0 || s.Journal == nil {
		return false
	}

	states, err := s.readStatesWithProblems(ctx, spec.Hosts)
	return err == nil && !slices.ContainsFunc(states, func(n NodeState) bool {
		isSchedulable := n.Kubernetes == "" || n.Kubernetes == KubeReady
		isDone := n.Reachability == NodeReachable && isSchedulable && len(n.Problems) == 0 && !n.IsHealthUnknown()
		if spec.Op == OpPowerOn {
			isDone = n.Power == power.On && n.Errors["locks"] == ""
		}
		return !isDone || n.Lock != nil
	}) && !s.mayJobAwait(ctx, states)
}

// mayJobAwait reports whether an open job, or a job that may have changed one of the nodes, may be
// waiting for one of them. It returns true if it cannot read the journal.
func (s *boundSite) mayJobAwait(ctx context.Context, nodes []NodeState) bool {
	ids := map[string]bool{}
	for _, n := range nodes {
		runs, err := s.Journal.Find(ctx, runquery.Changes(n.Node))
		if err != nil {
			return true
		}
		for _, run := range runs {
			if id, belongsToJob := journal.JobOfRun(run.Run, n.Node); belongsToJob {
				ids[id] = true
			}
		}
	}

	awaitsAny := func(status job.Status) bool {
		return slices.ContainsFunc(nodes, func(n NodeState) bool { return mayAwaitNode(status, n.Node) })
	}
	jobs := job.New(s.Journal)
	for id := range ids {
		status, err := jobs.Get(ctx, id)
		isPruned := errors.Is(err, lifecycle.NotFound)
		if !isPruned && (err != nil || awaitsAny(status)) {
			return true
		}
	}
	open, err := jobs.List(ctx, job.Filter{Open: true})
	return err != nil || slices.ContainsFunc(open, awaitsAny)
}

// mayAwaitNode reports whether a node without a lock may be blocking a job. A rollout or the timer
// proceeds past a failed soak once it finds an unlock job in the journal, so that job must be
// created even though it changes nothing on the node.
func mayAwaitNode(s job.Status, node string) bool {
	h := findHost(s.Hosts, node)
	if s.State == lifecycle.StateOpen {
		return h.Name != "" && h.State != job.HostSkipped
	}
	rechecksNodes := s.Policy.Canary > 0 || s.Policy.Waves != rollout.Waves{} || s.Labels[TimerLabel] != ""
	hasStarted := h.Name != "" && (h.Attempts > 0 || h.State.IsFailure() || h.State == job.HostDeferred)
	isUnfinished := func(h job.HostStatus) bool { return h.State != job.HostDone }
	return rechecksNodes && hasStarted && slices.ContainsFunc(s.Hosts, isUnfinished)
}
