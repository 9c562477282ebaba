package fakes_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// clearLog sends a command that does not claim to be read-only.
func clearLog(ctx context.Context, task ncn.Task) error {
	_, err := task.Host.Exec(ctx, lifecycle.Command{Name: "clear-log", Script: "fwtool clear-log"})
	return err
}

// violationsOf returns the violations of a program, on a cluster that has a handler for clearLog.
func violationsOf(t *testing.T, program entryPoint) (violations []string) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
		cluster.HandleCommand("clear-log", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			return m.WriteFile("/etc/cleared", fakes.File{Mode: 0o644})
		})

		require.NoError(t, program(t.Context(), cluster.Site()))

		for _, v := range cluster.Check() {
			violations = append(violations, v.String())
		}
	})
	return violations
}

// violationByClearLog returns the only violation that is expected if caller uses clearLog.
func violationByClearLog(caller string) []string {
	return []string{"I14 broken: " + caller + " must change nothing, but sends exec clear-log on worker1; " +
		"if the command only reads, set its ReadOnly"}
}

func rebootWorker(ctx context.Context, s *ncn.Site) error { return ncn.Reboot(ctx, s.Host("worker1")) }

func previewReboot(ctx context.Context, s *ncn.Site) error {
	_, err := job.New(s.Journal, ncn.Kind(s)).Preview(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}})
	return err
}

func TestFakesReportACheckThatWrites(t *testing.T) {
	tests := map[string]struct {
		stage ncn.CheckStage
		call  entryPoint
	}{
		"planning":                {ncn.Planning, rebootWorker},
		"disruption":              {ncn.Disruption, rebootWorker},
		"shutdown":                {ncn.Shutdown, rebootWorker},
		"return":                  {ncn.Return, rebootWorker},
		"next node":               {ncn.NextNode, rebootWorker},
		"planning in a preview":   {ncn.Planning, previewReboot},
		"disruption in a preview": {ncn.Disruption, previewReboot},
		"CheckSafeToDisrupt": {ncn.Disruption, func(ctx context.Context, s *ncn.Site) error {
			return ncn.CheckSafeToDisrupt(ctx, s.Host("worker1"))
		}},
		"CheckHealthy": {ncn.Return, func(ctx context.Context, s *ncn.Site) error {
			return ncn.CheckHealthy(ctx, s.Host("worker1"))
		}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
				s.Checks = []ncn.Check{{Name: "sensors", Before: tt.stage, Run: clearLog}}
				return tt.call(ctx, s)
			})

			require.Equal(t, violationByClearLog("the check sensors"), violations)
		})
	}
}

func TestFakesReportACheckThatWritesToKubernetesInAPreview(t *testing.T) {
	taint := func(ctx context.Context, task ncn.Task) error {
		return kube.AddTaint(ctx, task.Site().Kube, task.Node.Name, kube.Taint{Key: "a", Effect: "PreferNoSchedule"})
	}

	violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
		s.Checks = []ncn.Check{{Name: "taint", Before: ncn.Planning, Run: taint}}
		return previewReboot(ctx, s)
	})

	require.Len(t, violations, 1)
	require.Contains(t, violations[0], "the check taint must change nothing, but sends "+string(fakes.KubePatchNode))
}

func TestOnlyTheDoOfAChangingStepMayWrite(t *testing.T) {
	type stepFunc = func(context.Context) error
	nothing := func(context.Context) error { return nil }
	inDone := func(write stepFunc) lifecycle.Step {
		done := func(ctx context.Context) (bool, error) { return false, write(ctx) }
		return lifecycle.Step{Effect: lifecycle.Idempotent, Done: done, Do: nothing}
	}
	inPrecondition := func(write stepFunc) lifecycle.Step {
		return lifecycle.Step{Effect: lifecycle.Idempotent, Precondition: write, Do: nothing}
	}
	inDo := func(effect lifecycle.Effect) func(stepFunc) lifecycle.Step {
		return func(write stepFunc) lifecycle.Step { return lifecycle.Step{Effect: effect, Do: write} }
	}
	withoutIntent := []string{"I14 broken: exec clear-log on worker1 in step action-logs, which has no open intent " +
		"in the journal; if the command only reads, set its ReadOnly"}
	inDryRun := violationByClearLog("the dry run of step action-logs")

	tests := map[string]struct {
		newStep func(write stepFunc) lifecycle.Step
		call    entryPoint
		want    []string
	}{
		"Do":                        {inDo(lifecycle.Idempotent), rebootWorker, nil},
		"Do of a Read step":         {inDo(lifecycle.Read), rebootWorker, withoutIntent},
		"Done":                      {inDone, rebootWorker, withoutIntent},
		"Precondition":              {inPrecondition, rebootWorker, withoutIntent},
		"Done in a preview":         {inDone, previewReboot, inDryRun},
		"Precondition in a preview": {inPrecondition, previewReboot, inDryRun},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			steps := ncn.Steps(func(task ncn.Task) []lifecycle.Step {
				return []lifecycle.Step{tt.newStep(func(ctx context.Context) error { return clearLog(ctx, task) })}
			})

			violations := violationsOf(t, func(ctx context.Context, s *ncn.Site) error {
				s.Actions = []ncn.Action{{Name: "logs", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: steps}}
				return tt.call(ctx, s)
			})

			require.Equal(t, tt.want, violations)
		})
	}
}
