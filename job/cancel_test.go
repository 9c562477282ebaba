package job_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// eraser is both a job kind and its journal, so that a test can act at any moment of a run. The
// steps are drain, wipe and install, with undo as the final step.
type eraser struct {
	journal.Journal
	at func(host, moment string) // called at each moment, such as "wipe intent"

	mu      sync.Mutex
	effects map[string]string // by host
}

func newEraser(hosts ...string) (*eraser, *job.Service) {
	e := &eraser{Journal: journal.NewMemory(), effects: map[string]string{}}
	r := rollout.Rollout{
		Hosts: hosts, Plan: e.plan, Policy: rollout.Policy{MaxConcurrent: len(hosts)},
		Planner: func(ctx context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			return e.plan(ctx, strings.Trim(string(args), `"`))
		},
	}
	return e, job.New(e, job.Define(job.Definition[waitSpec, struct{}]{
		Rollout: func(string, waitSpec, struct{}) (*rollout.Rollout, error) { return new(r), nil },
	}))
}

func (e *eraser) plan(_ context.Context, host string) (*lifecycle.Plan, error) {
	step := func(id string) lifecycle.Step {
		return lifecycle.Step{
			ID: id, Effect: lifecycle.OneShot, Disrupts: id == "wipe",
			Precondition: func(context.Context) error { e.at(host, id+" precondition"); return nil },
			Do: func(ctx context.Context) error {
				if id == "wipe" {
					e.at(host, "wipe wait")
					if err := lifecycle.BeginEffect(ctx); err != nil {
						return err
					}
				}
				e.mu.Lock()
				defer e.mu.Unlock()
				e.effects[host] += id + " "
				return nil
			},
		}
	}

	return &lifecycle.Plan{
		Kind: "erase", Target: host, Args: fmt.Appendf(nil, "%q", host),
		Steps: []lifecycle.Step{step("drain"), step("wipe"), step("install")}, Finally: []lifecycle.Step{step("undo")},
	}, nil
}

func (e *eraser) Append(ctx context.Context, lease journal.Lease, r journal.Record) error {
	e.at(lease.Target, r.Step+" "+string(r.Type))
	return e.Journal.Append(ctx, lease, r)
}

func (e *eraser) Signal(ctx context.Context, run string, r journal.Request) error {
	e.at(run, "request")
	return e.Journal.Signal(ctx, run, r)
}

func (e *eraser) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	defer e.at(run, "requests read")
	return e.Journal.Signals(ctx, run)
}

const allEffects = "drain wipe install undo "

func TestNoEffectBeginsAfterARequest(t *testing.T) {
	type control func(*job.Service, context.Context, string, string) error
	tests := map[string]struct{ canceled, stopped string }{
		"drain intent":      {canceled: "", stopped: ""},
		"wipe precondition": {canceled: "drain undo ", stopped: "drain "},
		"wipe intent":       {canceled: "drain undo ", stopped: "drain "},
		"wipe wait":         {canceled: "drain undo ", stopped: "drain "},
		"install intent":    {canceled: "drain wipe undo ", stopped: allEffects}, // a stop finishes an erased host
	}

	for moment, want := range tests {
		runAndSend := func(t *testing.T, send control) (*eraser, *job.Service, error) {
			e, jobs := newEraser("a")
			operator := job.New(e.Journal)
			sendOnce := sync.OnceValue(func() error { return send(operator, t.Context(), "j", "test") })
			e.at = func(_, reached string) {
				if reached == moment {
					_ = sendOnce()
				}
			}

			err := jobs.Run(t.Context(), waitSpec{}, job.WithID("j"))
			require.NoError(t, sendOnce())
			return e, jobs, err
		}

		for name, send := range map[string]control{"cancel": (*job.Service).Cancel, "delete": (*job.Service).Delete} {
			t.Run(name+" at "+moment, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					e, _, err := runAndSend(t, send)

					require.ErrorIs(t, err, lifecycle.Canceled)
					require.Equal(t, want.canceled, e.effects["a"])
				})
			})
		}

		t.Run("stop at "+moment, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, jobs, err := runAndSend(t, (*job.Service).Stop)
				require.Equal(t, want.stopped, e.effects["a"])

				if err != nil { // the job has stopped before its end
					require.NoError(t, jobs.Continue(t.Context(), "j"))
					require.NoError(t, jobs.Execute(t.Context(), "j"))
				}
				require.Equal(t, allEffects, e.effects["a"])
			})
		})
	}
}

// A job is stopped while one host is intact and one is erased. The next request arrives while it is
// still finishing the erased host.
func TestJobThatFinishesAHostTakesFurtherRequests(t *testing.T) {
	onlyErasedIsFinished := map[string]string{"intact": "drain ", "erased": allEffects}
	tests := map[string]struct {
		windsDown   bool // the owner winds down, instead of an operator stopping the job
		next        func(context.Context, *job.Service) error
		wantState   lifecycle.State
		wantEffects map[string]string
	}{
		"nothing":   {wantState: lifecycle.StateOpen, wantEffects: onlyErasedIsFinished},
		"wind down": {windsDown: true, wantState: lifecycle.StateOpen, wantEffects: onlyErasedIsFinished},
		"continue": {
			next:        func(ctx context.Context, jobs *job.Service) error { return jobs.Continue(ctx, "j") },
			wantState:   lifecycle.StateDone,
			wantEffects: map[string]string{"intact": allEffects, "erased": allEffects},
		},
		"cancel": {
			next:        func(ctx context.Context, jobs *job.Service) error { return jobs.Cancel(ctx, "j", "test") },
			wantState:   lifecycle.StateCanceled,
			wantEffects: map[string]string{"intact": "drain undo ", "erased": "drain wipe undo "},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, jobs := newEraser("intact", "erased")
				delays := map[string]time.Duration{
					"intact wipe precondition":    2 * time.Minute,
					"erased install precondition": 5 * time.Minute,
				}
				e.at = func(host, moment string) { time.Sleep(delays[host+" "+moment]) }

				ctx := t.Context()
				windDown := make(chan struct{})
				owner := jobs.With(lifecycle.WithWindDown(windDown))
				ended := make(chan error)
				go func() { ended <- owner.Run(ctx, waitSpec{}, job.WithID("j")) }()
				time.Sleep(time.Minute) // both hosts are in their delays

				if tt.windsDown {
					close(windDown)
				} else {
					require.NoError(t, jobs.Stop(ctx, "j", "test"))
				}
				time.Sleep(2 * time.Minute) // only the erased host is still running
				if tt.next != nil {
					require.NoError(t, tt.next(ctx, jobs))
				}

				require.Equal(t, tt.wantState, lifecycle.StateOf(<-ended))
				require.Equal(t, tt.wantEffects, e.effects)
			})
		})
	}
}

// The host starts after the control has seen it waiting, and before the request is recorded.
func TestHoldOrSkipThatRacesWithTheStartChangesNothing(t *testing.T) {
	type control func(*job.Service, context.Context, string, string, string) error
	for name, send := range map[string]control{"hold": (*job.Service).Hold, "skip": (*job.Service).Skip} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, jobs := newEraser("a")
				delays := map[string]time.Duration{"request": time.Second, "drain precondition": time.Minute}
				e.at = func(_, moment string) { time.Sleep(delays[moment]) }
				id, err := jobs.Submit(t.Context(), waitSpec{})
				require.NoError(t, err)

				sent := make(chan error, 1)
				go func() { sent <- send(jobs, t.Context(), id, "a", "in use") }()
				synctest.Wait()
				require.Error(t, jobs.Execute(t.Context(), id))

				require.NoError(t, <-sent)
				require.Empty(t, e.effects)
			})
		})
	}
}

func TestHostsShareTheReadsOfRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts, err := lifecycle.ExpandHosts("n[001-200]")
		require.NoError(t, err)
		e, jobs := newEraser(hosts...)
		var reads atomic.Int64
		e.at = func(run, moment string) {
			if run == "j" && moment == "requests read" {
				reads.Add(1)
				time.Sleep(time.Millisecond)
			}
		}

		require.NoError(t, jobs.Run(t.Context(), waitSpec{}, job.WithID("j")))

		require.Less(t, int(reads.Load()), 4*len(hosts), "without sharing, each host would read 11 times")
	})
}
