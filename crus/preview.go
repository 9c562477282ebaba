package crus

import (
	"context"
	"errors"
	"time"

	jobscheduler "github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// preview implements [job.Definition].Preview.
func (s Session) preview(ctx context.Context, spec *Spec, _ job.ReportPlan) (Selection, job.Prediction, error) {
	s.Spec = *spec
	selection, err := s.resolve(ctx)
	if err != nil {
		return selection, job.Prediction{}, err
	}
	s.ExpectedNodes = append([]string{}, selection.Nodes...) // nil would allow all nodes
	estimate := func(perHost time.Duration) (rollout.Schedule, error) {
		schedule, err := s.scheduleBoots(selection, perHost)
		schedule.Deferred = selection.listDeferred()
		return schedule, err
	}
	deferred := map[string]error{}
	for node, reason := range selection.listDeferred() {
		deferred[node] = errors.New(reason)
	}
	return selection, job.Prediction{Spec: s.Spec, Details: selection, Schedule: estimate, Deferred: deferred}, nil
}

// listDeferred returns the reason for each node that is deferred because it is dead or asleep.
func (s Selection) listDeferred() map[string]string {
	reasons := map[string]string{}
	for _, e := range s.Exceptions {
		if e.Excluded && e.Condition != Current {
			reasons[e.Node] = e.reasonAndRemedy()
		}
	}
	return reasons
}

// scheduleBoots estimates the schedule for a cluster that runs no jobs. The peak, however, is the
// worst case for a busy cluster.
func (s Session) scheduleBoots(selection Selection, perHost time.Duration) (rollout.Schedule, error) {
	if len(selection.Nodes) == 0 {
		return rollout.Schedule{}, nil
	}
	var boots jobscheduler.Rollout
	boots.Hosts = selection.Nodes
	boots.Policy.MaxConcurrent = s.UpgradeStepSize
	if s.Order == OrderAsFree {
		boots.Policy.Canary = 1
	}
	schedule, err := boots.Preview(func(string) time.Duration { return perHost }, time.Now().UTC())
	schedule.Peak.Hosts = selection.Nodes[len(selection.Nodes)-selection.MaxUnavailable:]
	return schedule, err
}
