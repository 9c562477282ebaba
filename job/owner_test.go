package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func (s *testSite) countRecords(t *testing.T) (n int64) {
	t.Helper()
	runs, err := s.store.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	for _, r := range runs {
		n += r.Rev
	}
	return n
}

func (s *testSite) stateOfRun(t *testing.T, id string) lifecycle.State {
	t.Helper()
	status, err := journal.ReadStatus(t.Context(), s.store, id)
	require.NoError(t, err)
	return status.State
}

func TestNoServerExecutesAStoppedJob(t *testing.T) {
	tests := map[string]struct {
		control     func(context.Context, testProcess, string) error
		wantState   lifecycle.State
		wantFlashed int
	}{
		"until it is continued": {
			control:     func(ctx context.Context, p testProcess, id string) error { return p.Continue(ctx, id) },
			wantState:   lifecycle.StateDone,
			wantFlashed: 3,
		},
		"until it is canceled": {
			control:     func(ctx context.Context, p testProcess, id string) error { return p.Cancel(ctx, id, "no") },
			wantState:   lifecycle.StateCanceled,
			wantFlashed: 2,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := newTestSite()
				client := site.startClient(t)
				id := client.mustSubmit(t, newFlashSpec("a", "b", "c"))
				executed := make(chan error, 1)
				go func() { executed <- site.startClient(t).Execute(ctx, id) }()
				time.Sleep(time.Minute) // a and b boot
				site.startServer(t)

				require.NoError(t, client.Stop(ctx, id, "Ctrl-C"))
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(<-executed))

				synctest.Wait()
				records := site.countRecords(t)
				time.Sleep(time.Hour) // the server polls many times
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(client.Execute(ctx, id)))
				require.Equal(t, records, site.countRecords(t), "a poll writes nothing")
				site.requireFlashedRuns(t, 2)

				require.NoError(t, tt.control(ctx, client, id))
				require.Equal(t, tt.wantState, client.waitForJob(t, id).State)
				site.requireFlashedRuns(t, tt.wantFlashed)
			})
		})
	}
}

func (s *testSite) newServiceThatLacksAnAction() *job.Service {
	d := s.jobDefinition()
	d.CheckCanExecute = func(flashSpec, struct{}) error { return lifecycle.NotFound.Errorf("no action firmware") }
	return job.New(s.store.Process("lacking"), job.Define(d))
}

func TestOwnerThatCannotExecuteAJobCanOnlyCancelIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("a", "b", "c"))
		interrupted, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(client.Execute(interrupted, id)))

		lacking := site.newServiceThatLacksAnAction()
		records := site.countRecords(t)
		err := lacking.Execute(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorContains(t, err, "firmware")
		serving, stop := context.WithTimeout(ctx, time.Hour)
		defer stop()
		require.NoError(t, lacking.Serve(serving))
		require.Equal(t, records, site.countRecords(t))

		require.NoError(t, lacking.Cancel(ctx, id, "wrong version"))
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(lacking.Execute(ctx, id)))
		require.Equal(t, lifecycle.StateCanceled, site.stateOfRun(t, rollout.RunID(id, "a")))
		require.ErrorIs(t, lacking.Continue(ctx, id), lifecycle.NotFound)
		require.ErrorIs(t, lacking.Update(ctx, id, newFlashSpec("a", "b")), lifecycle.NotFound)
		require.Equal(t, lifecycle.StateCanceled, site.stateOfRun(t, id))

		require.NoError(t, client.Continue(ctx, id))
		require.NoError(t, client.Execute(ctx, id))
		site.requireFlashedRuns(t, 3)
	})
}

// waitSpec has one host, whose step and final step wait for an hour each, unless they are canceled.
type waitSpec struct{}

func (waitSpec) JobKind() string { return "wait" }

func newWaitDefinition() job.Definition[waitSpec, struct{}] {
	wait := func(ctx context.Context) error {
		end := time.Now().Add(time.Hour)
		isUp := func(ctx context.Context) (bool, string, error) {
			return !time.Now().Before(end), "it is off", lifecycle.SafePoint(ctx)
		}
		return lifecycle.Wait(ctx, "the node", time.Second, 2*time.Hour, isUp)
	}
	plan := func() *lifecycle.Plan {
		return &lifecycle.Plan{
			Kind: "wait.host", Target: "w",
			Steps:   []lifecycle.Step{{ID: "boot", Effect: lifecycle.Idempotent, Timeout: 3 * time.Hour, Do: wait}},
			Finally: []lifecycle.Step{{ID: "tidy", Effect: lifecycle.Idempotent, Timeout: 3 * time.Hour, Do: wait}},
		}
	}

	return job.Definition[waitSpec, struct{}]{Rollout: func(string, waitSpec, struct{}) (*rollout.Rollout, error) {
		return &rollout.Rollout{
			Hosts: []string{"w"},
			Plan:  func(context.Context, string) (*lifecycle.Plan, error) { return plan(), nil },
			Planner: func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
				return plan(), nil
			},
		}, nil
	}}
}

func TestStopLeavesARunningHostOpen(t *testing.T) {
	tests := map[string]struct {
		control func(context.Context, *job.Service) error
		want    lifecycle.State
	}{
		"then continued": {
			control: func(ctx context.Context, jobs *job.Service) error { return jobs.Continue(ctx, "j") },
			want:    lifecycle.StateDone,
		},
		"then canceled": {
			control: func(ctx context.Context, jobs *job.Service) error { return jobs.Cancel(ctx, "j", "no") },
			want:    lifecycle.StateCanceled,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := newTestSite()
				jobs := job.New(site.store, job.Define(newWaitDefinition()))
				began := time.Now()
				time.AfterFunc(time.Minute, func() { _ = jobs.Stop(ctx, "j", "Ctrl-C") })

				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(jobs.Run(ctx, waitSpec{}, job.WithID("j"))))
				require.Less(t, time.Since(began), 2*time.Minute)
				require.Equal(t, lifecycle.StateOpen, site.stateOfRun(t, "j-w"))

				require.NoError(t, tt.control(ctx, jobs))
				require.Equal(t, tt.want, lifecycle.StateOf(jobs.Execute(ctx, "j")))
				require.Equal(t, tt.want, site.stateOfRun(t, "j-w"))
			})
		})
	}
}

func TestSecondCancelEndsTheWaitOfAnInterruptedJob(t *testing.T) {
	for cancels, wantWait := range map[int]time.Duration{1: time.Hour, 2: 0} {
		t.Run(fmt.Sprint(cancels, " requests"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := newTestSite()
				jobs := job.New(site.store, job.Define(newWaitDefinition()))
				interrupted, stop := context.WithTimeout(ctx, 10*time.Minute)
				defer stop()
				time.AfterFunc(time.Minute, func() { _ = jobs.Cancel(ctx, "j", "first") })
				err := jobs.Run(interrupted, waitSpec{}, job.WithID("j"))
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))

				if cancels == 2 {
					require.NoError(t, jobs.Cancel(ctx, "j", "second"))
				}
				began := time.Now()
				require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(jobs.Execute(ctx, "j")))

				require.Equal(t, wantWait, time.Since(began).Truncate(time.Minute))
			})
		})
	}
}

func TestOneObserverSeesJobsOfEveryKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		var events []string
		observe := func(e lifecycle.Event) {
			isOtherStep := e.Step != "" && e.Step != "boot"
			if e.Type != lifecycle.EventWait && !isOtherStep {
				events = append(events, fmt.Sprintf("%s %s %s [%s %s %s] %v %s",
					e.Job, e.Operation, e.Type, e.Run, e.Node, e.Step, e.Duration, string(e.ErrorKind)))
			}
		}
		d := site.jobDefinition()
		d.Operation = func(spec flashSpec) string { return "flash-" + spec.Version }
		d.Options = func() []lifecycle.Option { return []lifecycle.Option{lifecycle.WithObserver(observe)} }
		jobs := job.New(site.store, job.Define(newWaitDefinition()), job.Define(d))
		site.broken["a"] = true

		require.Error(t, jobs.Run(ctx, flashSpec{Hosts: []string{"a"}, Version: "2"}, job.WithID("f")))
		require.NoError(t, jobs.Run(ctx, waitSpec{}, job.WithID("j")))

		kind := string(lifecycle.Precondition)
		require.Equal(t, []string{
			"f flash-2 job [  ] 0s ",
			"f flash-2 host [f-a a ] 0s ",
			"f flash-2 plan [f-a a ] 0s ",
			"f flash-2 step [f-a a boot] 0s ",
			"f flash-2 result [f-a a boot] 0s " + kind,
			"f flash-2 end [f-a a ] 0s incomplete",
			"f flash-2 host-end [f-a a ] 0s incomplete",
			"f flash-2 job-end [  ] 0s incomplete",
			"j wait job [  ] 0s ",
			"j wait host [j-w w ] 0s ",
			"j wait plan [j-w w ] 0s ",
			"j wait step [j-w w boot] 0s ",
			"j wait result [j-w w boot] 1h0m0s ",
			"j wait end [j-w w ] 2h0m0s ",
			"j wait host-end [j-w w ] 2h0m0s ",
			"j wait job-end [  ] 2h0m0s ",
		}, events)
	})
}
