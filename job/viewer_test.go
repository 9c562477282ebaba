package job_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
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

// newOwner returns a service in the process, whose rollouts are changed by edit.
func (s *testSite) newOwner(process *journal.Process, edit func(*rollout.Rollout)) *job.Service {
	return job.New(process, s.kindWith(edit)).With(lifecycle.WithOwner("owner"))
}

// withBootOfW1 changes the step boot in a rollout of the host w1.
func (s *testSite) withBootOfW1(change func(*lifecycle.Step)) func(*rollout.Rollout) {
	return func(r *rollout.Rollout) {
		p := s.newPlan("w1")
		change(&p.Steps[1])
		r.Plan = func(context.Context, string) (*lifecycle.Plan, error) { return p, nil }
		r.Planner = func(_ context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) { return p, nil }
	}
}

// viewAfter returns the job j after a delay, as a program without its kind sees it.
func (s *testSite) viewAfter(t *testing.T, delay time.Duration) job.Status {
	t.Helper()
	time.Sleep(delay)
	status, err := job.New(s.store.Process("viewer")).Get(t.Context(), "j", job.WithSteps)
	require.NoError(t, err)
	return status
}

func TestBlockerEndsWithItsWaitOrItsOwner(t *testing.T) {
	for name, wantOwner := range map[string]string{"the wait ends": "owner", "the owner dies": ""} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				p := site.store.Process("owner")
				var isUp atomic.Bool
				jobs := site.newOwner(p, site.withBootOfW1(func(step *lifecycle.Step) {
					boot := step.Do
					step.Do = func(ctx context.Context) error {
						poll := func(context.Context) (bool, string, error) { return isUp.Load(), "no offer", nil }
						return errors.Join(lifecycle.Wait(ctx, "DHCP", time.Second, time.Hour, poll), boot(ctx))
					}
				}))
				go func() { _ = jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j")) }()
				require.Equal(t, "DHCP: no offer", site.viewAfter(t, time.Minute).Hosts[0].Blocker)

				if wantOwner == "" {
					p.Kill()
				}
				isUp.Store(true)

				status := site.viewAfter(t, 5*time.Second)
				require.Equal(t, wantOwner, status.Owner)
				require.Equal(t, "owner", status.LastOwner)
				require.True(t, status.Hosts[0].Steps[1].Running)
				require.Empty(t, status.Hosts[0].Blocker+status.Hosts[0].Steps[1].Blocker)
			})
		})
	}
}

func TestViewerSeesBlockersOfJobAndHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		var isHealthy atomic.Bool
		jobs := site.newOwner(site.store.Process("owner"), func(r *rollout.Rollout) {
			r.Policy = rollout.Policy{Canary: 1}
			r.Health = func(context.Context) error {
				if isHealthy.Load() {
					return nil
				}
				return errors.New("the fans are off")
			}
		})

		go func() { _ = jobs.Run(ctx, newFlashSpec("w1", "w2"), job.WithID("j")) }()
		require.Contains(t, site.viewAfter(t, 6*time.Minute).WaitReason, "the fans are off")

		lease, err := site.store.Acquire(ctx, "w2", "repair-7", "bob")
		require.NoError(t, err)
		isHealthy.Store(true)
		status := site.viewAfter(t, time.Minute)
		require.Empty(t, status.WaitReason)
		require.Contains(t, status.Hosts[1].Blocker, "repair-7")

		require.NoError(t, site.store.Release(ctx, lease))
		status = site.viewAfter(t, time.Minute)
		require.Equal(t, job.HostRunning, status.Hosts[1].State)
		require.Empty(t, status.Hosts[1].Blocker)
	})
}

type firmwareError struct{ Version string }

func (firmwareError) Error() string     { return "the firmware is too old" }
func (firmwareError) ErrorType() string { return "flash.firmwareError" }

func TestOwnErrorKeepsItsTypeAfterACrashAtAnyRecord(t *testing.T) {
	for kill, wasKilled := int64(1), true; wasKilled; kill++ {
		wasKilled = false // in case the subtest fails early or is skipped
		t.Run(fmt.Sprint("record ", kill), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := newTestSite()
				want := firmwareError{"1.2"}
				refuse := site.withBootOfW1(func(step *lifecycle.Step) {
					step.Precondition = func(context.Context) error { return lifecycle.Precondition.Errorf("%w", want) }
				})
				first := site.store.Process("first")
				second := site.newOwner(site.store.Process("second"), refuse)
				dryRun, err := second.Preview(ctx, newFlashSpec("w1"))
				require.NoError(t, err)
				require.ErrorIs(t, dryRun.Err(), want)

				var records atomic.Int64
				site.store.OnAppend(func(before bool, _ journal.Lease, _ journal.Record) error {
					if !before && records.Add(1) == kill {
						first.Kill()
					}
					return nil
				})
				_ = site.newOwner(first, refuse).Run(ctx, newFlashSpec("w1"), job.WithID("j"))
				wasKilled = records.Load() >= kill

				for _, err := range []error{second.Execute(ctx, "j"), site.viewAfter(t, 0).Err()} {
					got, _ := errors.AsType[firmwareError](err)
					require.Equal(t, want, got, "%v", err)
					require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
					require.NotErrorIs(t, err, lifecycle.Precondition)
				}
			})
		})
	}
}
