package crus

import (
	"context"
	"errors"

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
	schedule := s.scheduleBoots(selection)

	deferred := map[string]error{}
	for node, reason := range schedule.Deferred {
		deferred[node] = errors.New(reason)
	}
	return selection, job.Prediction{Spec: s.Spec, Details: selection, Schedule: schedule, Deferred: deferred}, nil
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

// scheduleBoots returns the order of the boots on a cluster that runs no jobs.
func (s Session) scheduleBoots(selection Selection) *rollout.Schedule {
	schedule := &rollout.Schedule{Deferred: selection.listDeferred()}
	wave := 1
	for _, node := range selection.Nodes {
		schedule.Hosts = append(schedule.Hosts, rollout.Slot{Host: node, Wave: wave})
		if s.Order == OrderAsFree { // the first node is a canary
			wave = 2
		}
	}
	return schedule
}
