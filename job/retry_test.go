package job_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// newErasingService has a kind whose specs erase, unless their version is "harmless".
func (s *testSite) newErasingService() *job.Service {
	d := s.jobDefinition()
	d.Erases = func(spec flashSpec) bool { return spec.Version != "harmless" }
	return job.New(s.store, job.Define(d))
}

func TestRetryRules(t *testing.T) {
	sameID, newID := []job.Option{job.WithID("first")}, []job.Option{job.WithID("second")}
	for _, tt := range []struct {
		earlier, version string
		opts             []job.Option
		jobs, retries    int
		want             lifecycle.Kind
	}{
		{"open", "", sameID, 1, 0, ""},
		{"open", "", nil, 1, 0, ""},
		{"open", "", newID, 1, 0, lifecycle.Conflict},
		{"failed", "harmless", sameID, 1, 1, ""},
		{"failed", "", nil, 1, 1, ""},
		{"failed", "harmless", nil, 2, 0, ""},
		{"failed", "", newID, 2, 0, ""},
		{"failed", "", []job.Option{job.Confirmed()}, 2, 0, ""},
		{"failed, updated", "", sameID, 1, 0, ""},
		{"failed, canceled", "", sameID, 1, 0, lifecycle.Canceled},
		{"failed, canceled", "", nil, 2, 0, ""},
		{"failed, skipped", "", nil, 2, 0, ""},
		{"done", "", sameID, 1, 0, ""},
		{"done", "", nil, 2, 0, ""},
		{"done, deleted", "", sameID, 0, 0, lifecycle.Conflict},
		{"done, pruned", "", sameID, 0, 0, lifecycle.Conflict},
		{"open, canceled", "", sameID, 1, 0, lifecycle.Canceled},
		{"open, canceled", "", nil, 2, 0, ""},
	} {
		t.Run(tt.earlier, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site, spec, retries := newTestSite(), flashSpec{Hosts: []string{"n1"}, Version: tt.version}, 0
				jobs := site.newErasingService().With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventRetry {
						retries++
					}
				}))
				site.leaveFirstJob(t, jobs, spec, tt.earlier)

				err := jobs.Run(t.Context(), spec, tt.opts...)

				require.Equal(t, tt.want, lifecycle.KindOf(err), err)
				all, err := jobs.List(t.Context(), job.Filter{})
				require.NoError(t, err)
				require.Len(t, all, tt.jobs)
				require.Equal(t, tt.retries, retries)
			})
		})
	}
}

// leaveFirstJob takes the job "first" through a list of states.
func (s *testSite) leaveFirstJob(t *testing.T, jobs *job.Service, spec flashSpec, states string) {
	ctx := t.Context()
	id, err := jobs.Submit(ctx, spec, job.WithID("first"))
	for state := range strings.SplitSeq(states, ", ") {
		switch state {
		case "failed":
			s.broken["n1"] = true
			require.Error(t, jobs.Drive(ctx, id))
			s.repairHosts()
		case "done":
			err = jobs.Drive(ctx, id)
		case "updated":
			err = jobs.Update(ctx, id, flashSpec{Hosts: spec.Hosts, Version: "2"})
		case "canceled":
			err = jobs.Cancel(ctx, id, "wrong node")
			require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(jobs.Join(ctx, id)))
		case "skipped":
			err = jobs.Skip(ctx, id, "n1", "later")
		case "deleted":
			err = jobs.Delete(ctx, id, "old")
		case "pruned":
			_, err = journal.Prune(ctx, s.store, time.Now().Add(time.Hour))
		}
		require.NoError(t, err, state)
	}
}

func TestRetryIsRecognizedWithoutAskingTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site, refusal := newTestSite(), error(nil)
		d := site.jobDefinition()
		d.Resolve = func(_ context.Context, spec *flashSpec) (struct{}, error) {
			spec.Hosts = []string{"n1"}
			return struct{}{}, refusal
		}
		jobs := job.New(site.store, job.Define(d))
		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("alias"), job.WithID("r")))
		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("other-alias"), job.WithID("r")))
		refusal = lifecycle.Precondition.Errorf("the host has that version")
		require.NoError(t, jobs.Run(t.Context(), newFlashSpec("alias"), job.WithID("r")))
		require.ErrorIs(t, jobs.Run(t.Context(), newFlashSpec("n2"), job.WithID("r")), lifecycle.Conflict)
		site.requireFlashedOnce(t, 1)
	})
}

func TestJobThatHasChangedAHostIsNoPrecondition(t *testing.T) {
	for _, changesFirst := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			site := newTestSite()
			site.unplanned = !changesFirst
			jobs := site.newErasingService().With(lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventEnd {
					site.withLock(func() { site.unplanned = true })
				}
			}))
			err := jobs.Run(t.Context(), newFlashSpec("n1", "n2", "n3"), job.WithID("r"))
			status, _ := jobs.Get(t.Context(), "r")
			for _, err := range []error{err, status.Err(), jobs.Drive(t.Context(), "r")} {
				if changesFirst {
					require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
					require.NotErrorIs(t, err, lifecycle.Precondition)
				} else {
					require.ErrorIs(t, err, lifecycle.Precondition)
				}
			}
		})
	}
}
