package job_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

func TestErrorOfAJobOfOneHostNamesTheHostOnce(t *testing.T) {
	for _, cause := range []string{"no plan", "w1 is unreachable", "w1: w1 is unreachable"} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				jobs := newTestSite().serviceWith(func(r *rollout.Rollout) {
					r.Plan = func(context.Context, string) (*lifecycle.Plan, error) {
						return nil, lifecycle.Precondition.Errorf("%s", cause)
					}
				})

				err := jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j"))

				require.ErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, 1, strings.Count(err.Error(), "w1"), err)
			})
		})
	}
}

func TestErrorOfAHaltedJobHasTheCauseOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		jobs := newTestSite("w1").serviceWith(func(r *rollout.Rollout) { r.Policy.Canary = 1 })

		require.EqualError(t, jobs.Run(t.Context(), newFlashSpec("w1", "w2"), job.WithID("j")),
			"job j failed: w1: boot: no DHCP; hosts: 1 failed, 1 left; halted: the canary w1 failed")

		status, err := jobs.Get(t.Context(), "j")
		require.NoError(t, err)
		require.NotContains(t, status.Halted, status.Hosts[0].Message)
	})
}

func TestCanceledHostIsNotCountedAsFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		jobs := newTestSite().serviceWith(func(r *rollout.Rollout) {
			r.Policy.MaxConcurrent = 1
			plan := r.Plan
			r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
				p, err := plan(ctx, host)
				p.Steps[0], p.Steps[1] = p.Steps[1], p.Steps[0] // a step is left after the boot
				return p, err
			}
		})
		time.AfterFunc(time.Minute, func() { _ = jobs.Cancel(t.Context(), "j", "wrong rack") })

		err := jobs.Run(t.Context(), newFlashSpec("w1", "w2"), job.WithID("j"))

		require.ErrorIs(t, err, lifecycle.Canceled)
		require.ErrorContains(t, err, "hosts: 1 canceled, 1 left")
	})
}

func TestMessagesOfAHostOmitItsName(t *testing.T) {
	cause := lifecycle.Denied.Errorf("wrong password")
	tests := map[string]struct {
		err  error
		want string
	}{
		"error about the host":     {lifecycle.Wrap(cause, "w1"), "wrong password"},
		"annotated error":          {fmt.Errorf("login: %w", lifecycle.Wrap(cause, "w1")), "login: wrong password"},
		"error about another host": {lifecycle.Wrap(cause, "m1"), "m1: wrong password"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fail := func(context.Context) error { return tt.err }
				jobs := newTestSite().serviceWith(func(r *rollout.Rollout) {
					r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
						step := lifecycle.Step{ID: "probe", Summary: "probe", Effect: lifecycle.Read, Do: fail}
						return &lifecycle.Plan{Kind: "probe", Target: host, Steps: []lifecycle.Step{step}}, nil
					}
				})

				require.ErrorIs(t, jobs.Run(t.Context(), newFlashSpec("w1"), job.WithID("j")), lifecycle.Denied)

				status, err := jobs.Get(t.Context(), "j", job.WithSteps)
				require.NoError(t, err)
				require.Equal(t, tt.want, status.Hosts[0].Steps[0].Message)
				require.Equal(t, "probe: "+tt.want, status.Hosts[0].Message)
			})
		})
	}
}

func TestSuggestedLimitDoesNotDependOnTheWaitReason(t *testing.T) {
	tests := map[string]string{
		"short reason":                 "not ready",
		"reason that the journal cuts": strings.Repeat("not ready, ", 500),
	}

	for name, reason := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				jobs := newTestSite().serviceWith(func(r *rollout.Rollout) {
					r.Policy.MaxUnavailable.Count = 1
					r.Unavailable = func(context.Context) ([]lifecycle.Disruption, error) {
						return []lifecycle.Disruption{{Host: "w8", Reason: reason}, {Host: "w9"}}, nil
					}
				})
				limits := map[string]int{}
				readLimit := func() int {
					status, err := jobs.Get(t.Context(), "j", job.WithOverview)
					require.NoError(t, err)
					return status.SuggestedLimit
				}
				var inEvent int
				observer := lifecycle.WithObserver(func(e lifecycle.Event) { inEvent = max(inEvent, e.SuggestedLimit) })

				preview, err := jobs.Preview(t.Context(), newFlashSpec("w1"))
				require.NoError(t, err)
				limits["preview"] = preview.Schedule.SuggestedLimit

				_, err = jobs.Submit(t.Context(), newFlashSpec("w1"), job.WithID("j"))
				require.NoError(t, err)
				limits["submitted"] = readLimit()

				ended := make(chan error, 1)
				go func() { ended <- jobs.With(observer).Execute(t.Context(), "j") }()
				time.Sleep(time.Minute) // until the job is waiting
				limits["waiting"] = readLimit()

				require.ErrorIs(t, <-ended, lifecycle.Precondition)
				limits["halted"] = readLimit()
				limits["event"] = inEvent

				want := map[string]int{"preview": 3, "submitted": 3, "waiting": 3, "halted": 3, "event": 3}
				require.Equal(t, want, limits, "two hosts are out of service, and the job needs one more")
			})
		})
	}
}
