package jobs_test

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestBlockerIsInTheStatus(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4}, func(t *testing.T, f *rig.Fixture) {
		ctx := t.Context()
		jobs := f.Jobs()
		viewer := job.New(f.Journal())
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"worker1"},
		})
		f.Kubernetes().AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "shop", Name: "db"}, Selector: &kube.Selector{}, MinAvailable: "1",
		})
		id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}})
		require.NoError(t, err)
		go func() { _ = jobs.Serve(ctx) }()
		time.Sleep(10 * time.Minute) // until the job is blocked by the PodDisruptionBudget

		status, err := viewer.Get(ctx, id, job.WithSteps)

		require.NoError(t, err)
		require.Contains(t, status.Hosts[0].Blocker, "db-0")
	})
}

func TestRefusalKeepsItsTypeWhoeverExecutes(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4}, func(t *testing.T, f *rig.Fixture) {
		ctx := t.Context()
		jobs := f.Jobs()
		require.NoError(t, ncn.Backup(ctx, f.Site.Host("worker1")))
		f.Machine("worker1").PowerOff()
		time.Sleep(time.Minute) // until the node is down
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1"}}

		dryRun, err := jobs.Preview(ctx, spec)
		require.NoError(t, err)
		var want *ncn.ConsentError
		require.ErrorAs(t, jobs.Run(ctx, spec, job.WithID("j")), &want)
		status, err := job.New(f.Site.Journal).Get(ctx, "j")
		require.NoError(t, err)

		for _, err := range []error{dryRun.Err(), dryRun.Job.Err(), status.Err(), jobs.Execute(ctx, "j")} {
			var got *ncn.ConsentError
			require.ErrorAs(t, err, &got)
			require.Equal(t, "worker1", got.Node)
			require.EqualError(t, got, want.Error())
		}
	})
}

func TestErrorsSurviveTheJournal(t *testing.T) {
	restore := func(err error) error {
		return journal.Record{Kind: lifecycle.KindOf(err), Causes: journal.CausesOf(err)}.Err()
	}
	now := time.Now()
	pod := kube.PodRef{Namespace: "shop", Name: "db-0"}
	typedErrors := []error{
		&ncn.ConsentError{
			Node:        "w1",
			Unreachable: &ncn.UnreachableNode{Alive: true},
			Err:         lifecycle.Denied.Errorf("unknown key"),
		},
		&ncn.ConsentError{
			Node: "w1", Losses: []ncn.Loss{{ID: "mirror", Description: "one disk"}}, Expired: []string{"mirror"},
			Disks:  &ncn.Choice{Reason: "two roots", Candidates: []string{"wwn-1"}},
			Backup: &ncn.Choice{Reason: "two backups", Candidates: []string{"a", "b"}},
		},
		&ncn.SelfTargetError{Node: "m1"},
		&ncn.ValidationError{RetriedFor: lifecycle.Duration(time.Minute), Report: &ncn.Report{Suites: []ncn.Suite{
			{Name: "a", Tests: []ncn.Test{{Title: "clock"}}}, {Name: "b", Err: errors.New("mute"), Problem: "mute"},
		}}},
		&kube.StuckError{Node: "w1", Time: now, Blockers: []kube.Blocker{{Pod: pod, Since: now.Add(-time.Hour)}}},
		&kube.BlockedError{Pod: pod, Message: "budget"},
		&lifecycle.OptionError{Options: []string{"Site.Power"}},
		&lifecycle.OptionError{Options: []string{"Site.Power"}, Err: errors.New("no BMC")},
		&lifecycle.LockedError{Resource: "w1", Run: "r", Owner: "bob"},
		&lifecycle.ExitError{Command: "flash", Status: 3, Stderr: "bad checksum"},
	}

	for _, want := range typedErrors {
		t.Run(reflect.TypeOf(want).String(), func(t *testing.T) {
			got := reflect.New(reflect.TypeOf(want))
			require.ErrorAs(t, restore(lifecycle.Wrap(want, "w1")), got.Interface())
			require.EqualError(t, got.Elem().Interface().(error), want.Error())
		})
	}

	for _, want := range []error{ncn.ErrBootRisksOSDs, ncn.ErrNewBackupStore, ncn.ErrPodsCannotMove} {
		require.ErrorIs(t, restore(want), want)
	}
}

func TestErrorOfAnOperationNamesTheFailedStep(t *testing.T) {
	rig.Run(t, fakes.Layout{Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		f.Fail(fakes.PowerSet.On("ncn-w001").Times(rig.EveryCall), lifecycle.Denied)

		var failure *lifecycle.Error
		require.ErrorAs(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-w001"), ncn.Worker), &failure)

		require.Equal(t, "power-off", failure.Step)
		require.Equal(t, 1, strings.Count(failure.Error(), " power-off: "), failure)
	})
}
