package job_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

func TestAdmission(t *testing.T) {
	const admitted, joined, refused = "admitted", "joined", "refused"
	tonight := time.Date(2000, 1, 1, 22, 0, 0, 0, time.UTC) // the synctest clock starts on that day
	w1 := []string{"w1"}
	both := newFlashSpec("w1", "w2")
	tests := map[string]struct {
		first, second flashSpec
		between       func(ctx context.Context, client testProcess, id string) error
		want          string
	}{
		"equal":           {first: both, second: both, want: joined},
		"another option":  {first: both, second: flashSpec{Hosts: both.Hosts, Version: "2"}, want: refused},
		"one host of two": {first: both, second: newFlashSpec("w2", "w3"), want: refused},
		"other hosts":     {first: both, second: newFlashSpec("w3"), want: admitted},
		"one group": {
			first:  flashSpec{Hosts: w1, Groups: []string{"g"}},
			second: flashSpec{Hosts: []string{"w2"}, Groups: []string{"g"}}, want: refused,
		},
		"reader first":     {first: flashSpec{Hosts: w1, ReadOnly: true}, second: both, want: admitted},
		"reader second":    {first: both, second: flashSpec{Hosts: w1, ReadOnly: true}, want: admitted},
		"without claims":   {first: both, second: flashSpec{Hosts: w1, NoClaims: true}, want: admitted},
		"scheduled first":  {first: flashSpec{Hosts: w1, Start: tonight}, second: both, want: admitted},
		"scheduled second": {first: both, second: flashSpec{Hosts: w1, Start: tonight}, want: admitted},
		"at the same time": {
			first: flashSpec{Hosts: both.Hosts, Start: tonight}, second: flashSpec{Hosts: w1, Start: tonight},
			want: refused,
		},
		"the time has come": {
			first: flashSpec{Hosts: w1, Start: tonight}, second: both, want: refused,
			between: func(context.Context, testProcess, string) error { time.Sleep(24 * time.Hour); return nil },
		},
		"paused": {
			first: both, second: newFlashSpec("w1"), want: refused,
			between: func(ctx context.Context, p testProcess, id string) error { return p.Pause(ctx, id, "lunch") },
		},
		"held": {
			first: both, second: newFlashSpec("w1"), want: admitted,
			between: func(ctx context.Context, p testProcess, id string) error { return p.Hold(ctx, id, "w1", "DIMM") },
		},
		"canceled": {
			first: both, second: both, want: admitted,
			between: func(ctx context.Context, p testProcess, id string) error { return p.Cancel(ctx, id, "oops") },
		},
		"ended": {
			first: both, second: both, want: admitted,
			between: func(ctx context.Context, p testProcess, id string) error { return p.Execute(ctx, id) },
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				client := site.startClient(t)
				other := site.startClient(t)
				first := client.mustSubmit(t, tt.first)
				if tt.between != nil {
					require.NoError(t, tt.between(t.Context(), client, first))
				}

				_, previewErr := other.Preview(t.Context(), tt.second)
				second, err := other.Submit(t.Context(), tt.second)

				switch tt.want {
				case admitted:
					require.NoError(t, previewErr)
					require.NoError(t, err)
					require.NotEqual(t, first, second)
				case joined:
					require.NoError(t, previewErr)
					require.NoError(t, err)
					require.Equal(t, first, second)
				case refused:
					requireLockedBy(t, first, previewErr)
					requireLockedBy(t, first, err)
					all, err := other.List(t.Context(), job.Filter{})
					require.NoError(t, err)
					require.Len(t, all, 1, "a refusal leaves no job")
				}
			})
		})
	}
}

func TestClaimOnAHostEndsWithThatHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newTestSite().startServer(t)
		id := server.mustSubmit(t, flashSpec{Hosts: []string{"w1", "w2", "w3"}, Groups: []string{"g"}})
		time.Sleep(6 * time.Minute) // only w3 is left

		server.mustSubmit(t, newFlashSpec("w1"))

		for _, spec := range []flashSpec{newFlashSpec("w3"), {Hosts: []string{"w4"}, Groups: []string{"g"}}} {
			_, err := server.Submit(t.Context(), spec)
			requireLockedBy(t, id, err)
		}

		_, err := server.Submit(t.Context(), flashSpec{Hosts: []string{"w3"}, NoClaims: true})
		requireLockedBy(t, id+"-w3", err)
	})
}

func TestConcurrentRequestsAdmitOneJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()

		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				_, _ = site.startClient(t).Submit(t.Context(),
					flashSpec{Hosts: []string{"w1"}, Version: fmt.Sprint(i % 2)})
			})
		}
		wg.Wait()

		all, err := site.startClient(t).List(t.Context(), job.Filter{})
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.Equal(t, lifecycle.StateOpen, all[0].State)
	})
}

func TestJobYieldsToARunThatBeginsDuringItsAdmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		ran := make(chan error, 1)
		j := &hookedJournal{Journal: site.store.Process("slow"), afterFind: func() {
			go func() { ran <- engine.Run(t.Context(), site.newPlan("w1"), engine.WithJournal(site.store)) }()
			time.Sleep(time.Minute) // until the run has locked w1
		}}

		id, err := job.New(j, site.jobKind()).Submit(t.Context(), newFlashSpec("w1"), job.WithID("j"))
		require.NoError(t, err)

		require.ErrorContains(t, site.startServer(t).waitForJob(t, id).Err(), "single-run")
		require.NoError(t, <-ran)
		time.Sleep(time.Hour) // long enough for the job to flash w1 again
		site.requireFlashedRuns(t, 1)
	})
}

// Continuing, updating and unholding claim hosts again, so they are refused if another job has one.
func TestControlsThatReclaimHostsConflictWithOtherJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite("w1")
		ctx := t.Context()
		client := site.startClient(t)
		failed := client.mustSubmit(t, newFlashSpec("w1"))
		require.ErrorIs(t, client.Execute(ctx, failed), lifecycle.Incomplete)
		held := client.mustSubmit(t, newFlashSpec("w2", "w3"))
		require.NoError(t, client.Hold(ctx, held, "w2", "DIMM"))

		rival := client.mustSubmit(t, newFlashSpec("w1", "w2"))
		requireLockedBy(t, rival, client.Continue(ctx, failed))
		requireLockedBy(t, rival, client.Update(ctx, failed, newFlashSpec("w1", "w9")))
		requireLockedBy(t, rival, client.Unhold(ctx, held, "w2"))
		requireLockedBy(t, rival, client.Continue(ctx, held))
		require.Equal(t, []job.HostState{job.HostFailed}, hostStates(client.waitForJob(t, failed)),
			"a refusal changes nothing")
	})
}

// fullJournal has no space for a lease.
type fullJournal struct{ journal.Journal }

func (fullJournal) Acquire(context.Context, string, string, string) (journal.Lease, error) {
	return journal.Lease{}, lifecycle.Unavailable.Errorf("no space left on device")
}

func TestSubmitToAFullJournalFailsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		began := time.Now()
		jobs := job.New(fullJournal{site.store}, site.jobKind())

		for range 2 { // the first failure must free the lock of the process
			_, err := jobs.Submit(t.Context(), newFlashSpec("w1"))
			require.ErrorIs(t, err, lifecycle.Unavailable)
		}

		require.Zero(t, time.Since(began))
	})
}
