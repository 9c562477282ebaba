package fakes_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestFakesReportAConditionThatWrites(t *testing.T) {
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}, If: "outdated"}
	tests := map[string]func(context.Context, *job.Service) error{
		"job": func(ctx context.Context, jobs *job.Service) error { return jobs.Run(ctx, spec) },
		"preview": func(ctx context.Context, jobs *job.Service) error {
			_, err := jobs.Preview(ctx, spec)
			return err
		},
	}
	for name, call := range tests {
		t.Run(name, func(t *testing.T) {
			isOutdated := func(ctx context.Context, task ncn.Task) (bool, error) { return false, clearLog(ctx, task) }

			violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
				s.Conditions = []ncn.Condition{{Name: "outdated", Run: isOutdated}}
				return call(ctx, job.New(s.Journal, ncn.Kind(s)))
			})

			require.Equal(t, violationByClearLog("the condition outdated"), violations)
		})
	}
}

type workThatWritesInPlan struct{ ncn.Func }

func (workThatWritesInPlan) Plan(ctx context.Context, task ncn.Task) (json.RawMessage, error) {
	return nil, clearLog(ctx, task)
}

func TestFakesReportAPlanThatWrites(t *testing.T) {
	for name, call := range map[string]entryPoint{"job": rebootWorker, "preview": previewReboot} {
		t.Run(name, func(t *testing.T) {
			work := workThatWritesInPlan{func(context.Context, ncn.Task) error { return nil }}

			violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
				s.Actions = []ncn.Action{{Name: "logs", Phase: ncn.Drained, Applies: ncn.Always, Do: work}}
				return call(ctx, s)
			})

			require.Equal(t, violationByClearLog("Plan of the action logs"), violations)
		})
	}
}

func TestFakesReportLossesThatWrite(t *testing.T) {
	action := ncn.Action{
		Name: "logs", Phase: ncn.Booted, Applies: ncn.Always,
		Do:     ncn.Func(func(context.Context, ncn.Task) error { return nil }),
		Losses: func(ctx context.Context, task ncn.Task) ([]ncn.Loss, error) { return nil, clearLog(ctx, task) },
	}

	violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
		s.Actions = append(s.Actions, action)
		return ncn.Rebuild(ctx, s.Host("worker1"), ncn.Worker)
	})

	require.Equal(t, violationByClearLog("Losses of the action logs"), violations)
}
