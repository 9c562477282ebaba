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
	tonight := time.Date(2000, 1, 1, 22, 0, 0, 0, time.UTC) // the clock of a bubble begins on that day
	w1, both := []string{"w1"}, newFlashSpec("w1", "w2")
	for name, c := range map[string]struct {
		first, second flashSpec
		between       func(ctx context.Context, p testProcess, id string) error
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
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newTestSite()
				p, q := s.startClient(t), s.startClient(t)
				first := p.mustSubmit(t, c.first)
				if c.between != nil {
					require.NoError(t, c.between(t.Context(), p, first))
				}
				_, previewed := q.Preview(t.Context(), c.second)
				second, err := q.Submit(t.Context(), c.second)
				if c.want == refused {
					requireLockedBy(t, first, previewed)
					requireLockedBy(t, first, err)
					all, err := q.List(t.Context(), job.Filter{})
					require.NoError(t, err)
					require.Len(t, all, 1, "a refusal leaves no job")
					return
				}
				require.NoError(t, previewed)
				require.NoError(t, err)
				require.Equal(t, c.want == joined, first == second)
			})
		})
	}
}

func TestClaimOnAHostEndsWithThatHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestSite().startServer(t)
		id := p.mustSubmit(t, flashSpec{Hosts: []string{"w1", "w2", "w3"}, Groups: []string{"g"}})
		time.Sleep(6 * time.Minute) // only w3 is left
		p.mustSubmit(t, newFlashSpec("w1"))
		for _, spec := range []flashSpec{newFlashSpec("w3"), {Hosts: []string{"w4"}, Groups: []string{"g"}}} {
			_, err := p.Submit(t.Context(), spec)
			requireLockedBy(t, id, err)
		}
		_, err := p.Submit(t.Context(), flashSpec{Hosts: []string{"w3"}, NoClaims: true})
		requireLockedBy(t, id+"-w3", err)
	})
}

func TestConcurrentRequestsAdmitOneJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite()
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				_, _ = s.startClient(t).Submit(t.Context(),
					flashSpec{Hosts: []string{"w1"}, Version: fmt.Sprint(i % 2)})
			})
		}
		wg.Wait()
		all, err := s.startClient(t).List(t.Context(), job.Filter{})
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.Equal(t, lifecycle.StateOpen, all[0].State)
	})
}

func TestJobYieldsToARunThatBeginsDuringItsAdmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite()
		ran := make(chan error, 1)
		j := &hookedJournal{Journal: s.store.Process("slow"), afterFind: func() {
			go func() { ran <- engine.Run(t.Context(), s.newPlan("w1"), engine.WithJournal(s.store)) }()
			time.Sleep(time.Minute)
		}}
		id, err := job.New(j, s.jobKind()).Submit(t.Context(), newFlashSpec("w1"), job.WithID("j"))
		require.NoError(t, err)
		require.ErrorContains(t, s.startServer(t).waitForJob(t, id).Err(), "single-run")
		require.NoError(t, <-ran)
		time.Sleep(time.Hour)
		s.requireFlashedOnce(t, 1)
	})
}

func TestControlsThatTakeHostsUpAreAdmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite("w1")
		p, ctx := s.startClient(t), t.Context()
		failed := p.mustSubmit(t, newFlashSpec("w1"))
		require.Error(t, p.Execute(ctx, failed))
		held := p.mustSubmit(t, newFlashSpec("w2", "w3"))
		require.NoError(t, p.Hold(ctx, held, "w2", "DIMM"))

		rival := p.mustSubmit(t, newFlashSpec("w1", "w2"))
		requireLockedBy(t, rival, p.Continue(ctx, failed))
		requireLockedBy(t, rival, p.Update(ctx, failed, newFlashSpec("w1", "w9")))
		requireLockedBy(t, rival, p.Unhold(ctx, held, "w2"))
		requireLockedBy(t, rival, p.Continue(ctx, held))
		require.Equal(t, []job.HostState{job.HostFailed}, hostStates(p.waitForJob(t, failed)),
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
		s, began := newTestSite(), time.Now()
		jobs := job.New(fullJournal{s.store}, s.jobKind())
		for range 2 { // the first failure must free the lock of the process
			_, err := jobs.Submit(t.Context(), newFlashSpec("w1"))
			require.ErrorIs(t, err, lifecycle.Unavailable)
		}
		require.Zero(t, time.Since(began))
	})
}
