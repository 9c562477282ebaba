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

// bootStep is the index of the step boot, which follows the step flash.
const bootStep = 1

// newOwner returns a service in the process, whose rollouts are changed by edit.
func (s *testSite) newOwner(process *journal.Process, edit func(*rollout.Rollout)) *job.Service {
	return job.New(process, s.kindWith(edit)).With(lifecycle.WithOwner("owner"))
}

// withBootOfW1 changes the step boot in a rollout of the host w1.
func (s *testSite) withBootOfW1(change func(*lifecycle.Step)) func(*rollout.Rollout) {
	return func(r *rollout.Rollout) {
		p := s.newPlan("w1")
		change(&p.Steps[bootStep])
		r.Plan = func(context.Context, string) (*lifecycle.Plan, error) { return p, nil }
		r.Planner = func(_ context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) { return p, nil }
	}
}

// viewJob returns the job j as a program without its kind sees it.
func (s *testSite) viewJob(t *testing.T) job.Status {
	t.Helper()
	status, err := job.New(s.store.Process("viewer")).Get(t.Context(), "j", job.WithSteps)
	require.NoError(t, err)
	return status
}

func TestBlockerEndsWithItsWaitOrItsOwner(t *testing.T) {
	tests := map[string]struct {
		killOwner bool
		wantOwner string
	}{
		"the wait ends":  {wantOwner: "owner"},
		"the owner dies": {killOwner: true, wantOwner: ""},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				owner := site.store.Process("owner")
				var isUp atomic.Bool
				jobs := site.newOwner(owner, site.withBootOfW1(func(step *lifecycle.Step) {
					boot := step.Do
					step.Do = func(ctx context.Context) error {
						poll := func(context.Context) (bool, string, error) { return isUp.Load(), "no offer", nil }
						return errors.Join(lifecycle.Wait(ctx, "DHCP", time.Second, time.Hour, poll), boot(ctx))
					}
				}))

				go func() { _ = jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j")) }()
				time.Sleep(time.Minute) // until the wait is reported
				require.Equal(t, "DHCP: no offer", site.viewJob(t).Hosts[0].Blocker)

				if tt.killOwner {
					owner.Kill()
				}
				isUp.Store(true)
				time.Sleep(5 * time.Second) // the wait has ended, but the boot has not

				status := site.viewJob(t)
				require.Equal(t, tt.wantOwner, status.Owner)
				require.Equal(t, "owner", status.LastOwner)
				host := status.Hosts[0]
				require.Empty(t, host.Blocker)
				require.Empty(t, host.Steps[bootStep].Blocker)
				require.True(t, host.Steps[bootStep].Running)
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
		time.Sleep(bootTime + time.Minute) // until the canary is done
		require.Contains(t, site.viewJob(t).WaitReason, "the fans are off")

		lease, err := site.store.Acquire(ctx, "w2", "repair-7", "bob")
		require.NoError(t, err)
		isHealthy.Store(true)
		time.Sleep(time.Minute) // until the next poll
		status := site.viewJob(t)
		require.Empty(t, status.WaitReason)
		require.Contains(t, status.Hosts[1].Blocker, "repair-7")

		require.NoError(t, site.store.Release(ctx, lease))
		time.Sleep(time.Minute) // until the next poll
		status = site.viewJob(t)
		require.Equal(t, job.HostRunning, status.Hosts[1].State)
		require.Empty(t, status.Hosts[1].Blocker)
	})
}

type firmwareError struct{ Version string }

func (firmwareError) Error() string     { return "the firmware is too old" }
func (firmwareError) ErrorType() string { return "flash.firmwareError" }

func TestOwnErrorKeepsItsTypeAfterACrashAtAnyRecord(t *testing.T) {
	want := firmwareError{Version: "1.2"}
	refuse := func(step *lifecycle.Step) {
		step.Precondition = func(context.Context) error { return lifecycle.Precondition.Errorf("%w", want) }
	}

	const never = 0
	var records int64
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		records = site.runUntilKilled(t, never, site.withBootOfW1(refuse))
	})
	require.Positive(t, records)

	for record := int64(1); record <= records+1; record++ { // the last case has no crash
		t.Run(fmt.Sprint("record ", record), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				second := site.newOwner(site.store.Process("second"), site.withBootOfW1(refuse))
				dryRun, err := second.Preview(t.Context(), newFlashSpec("w1"))
				require.NoError(t, err)
				require.ErrorIs(t, dryRun.Err(), want)
				site.runUntilKilled(t, record, site.withBootOfW1(refuse))

				ownerErr := second.Execute(t.Context(), "j")
				viewerErr := site.viewJob(t).Err()

				for _, err := range []error{ownerErr, viewerErr} {
					got, _ := errors.AsType[firmwareError](err)
					require.Equal(t, want, got, "%v", err)
					require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
					require.NotErrorIs(t, err, lifecycle.Precondition, "the host was already flashed")
				}
			})
		})
	}
}

// runUntilKilled runs the job j on w1, in a process that dies after writing the given record. It
// returns the number of records written.
func (s *testSite) runUntilKilled(t *testing.T, record int64, edit func(*rollout.Rollout)) int64 {
	process := s.store.Process("first")
	var written atomic.Int64
	s.store.OnAppend(func(before bool, _ journal.Lease, _ journal.Record) error {
		if !before && written.Add(1) == record {
			process.Kill()
		}
		return nil
	})

	_ = s.newOwner(process, edit).Run(t.Context(), newFlashSpec("w1"), job.WithID("j"))
	return written.Load()
}
