package job_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestRequestWithoutIDDoesNotContinueAnIdleErasingJob(t *testing.T) {
	const day = 24 * time.Hour
	tests := map[string]struct {
		earlier, version string
		idle             time.Duration
		opts             []job.Option
		want             lifecycle.Kind
	}{
		"failed":                  {earlier: "failed", idle: day + time.Hour, want: lifecycle.Conflict},
		"interrupted":             {earlier: "open, interrupted", idle: day + time.Hour, want: lifecycle.Conflict},
		"failed today":            {earlier: "failed", idle: day - time.Hour},
		"failed, with its ID":     {earlier: "failed", idle: 30 * day, opts: []job.Option{job.WithID("first")}},
		"failed, with a new ID":   {earlier: "failed", idle: 30 * day, opts: []job.Option{job.WithID("second")}},
		"failed and canceled":     {earlier: "failed, canceled", idle: 30 * day},
		"interrupted, no erasing": {earlier: "open, interrupted", version: "harmless", idle: 30 * day},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				spec := flashSpec{Hosts: []string{"n1"}, Version: tt.version}
				jobs := site.newErasingService()
				site.leaveFirstJob(t, jobs, spec, tt.earlier)
				time.Sleep(tt.idle)

				require.Equal(t, tt.want, lifecycle.KindOf(jobs.Run(t.Context(), spec, tt.opts...)))
			})
		})
	}
}

func TestIdleTimeCountsFromTheLastActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite("n1")
		spec := newFlashSpec("n1")
		jobs := site.newErasingService()
		for range 3 {
			require.ErrorIs(t, jobs.Run(t.Context(), spec), lifecycle.Incomplete)
			time.Sleep(20 * time.Hour) // each pause is within the idle limit, but their sum is not
		}
		site.repairHosts()

		require.NoError(t, jobs.Run(t.Context(), spec))
		site.requireFlashedRuns(t, 1)
	})
}

func TestResumedJobDoesNotTakeCreditForOldHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		spec := flashSpec{Hosts: []string{"n1", "n2", "n3"}, Version: "harmless"}
		jobs := site.newErasingService()
		brief, cancel := context.WithTimeout(t.Context(), 7*time.Minute) // n1 and n2 are done by then
		defer cancel()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(jobs.Run(brief, spec)))
		time.Sleep(30 * 24 * time.Hour) // far beyond the idle limit

		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(jobs.Run(t.Context(), spec)))
		site.requireFlashedRuns(t, 3)

		require.NoError(t, jobs.Run(t.Context(), spec))
		site.requireFlashedRuns(t, 6)
	})
}

func TestFailedFinalStepIsNotTemporary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		jobs := site.newServiceWithPlan(func(host string) *lifecycle.Plan {
			p := site.newPlan(host)
			p.Finally[0].Do = func(context.Context) error { return lifecycle.Unavailable.Errorf("no response") }
			return p
		})

		err := jobs.Run(t.Context(), newFlashSpec("n1"), job.WithID("first"))

		status, readErr := jobs.Get(t.Context(), "first")
		require.NoError(t, readErr)
		require.Equal(t, job.HostNeedsAttention, status.Hosts[0].State)
		for _, err := range []error{err, status.Err(), status.Hosts[0].Err(), jobs.Execute(t.Context(), "first")} {
			require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
		}
	})
}
