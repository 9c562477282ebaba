package rollout_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// shop is a simulated site. Its hosts are flashed, which is one-shot, and booted.
type shop struct {
	mu      sync.Mutex
	store   *journal.Memory
	flashed map[string]int  // by run
	broken  map[string]bool // hosts that do not boot
	started int             // processes
	around  bool            // runs before and after those of the hosts

	unplanned bool // no host can be planned
	out       []lifecycle.Outage
}

func newShop(broken ...string) *shop {
	s := &shop{store: journal.NewMemory(), flashed: map[string]int{}, broken: map[string]bool{}}
	for _, h := range broken {
		s.broken[h] = true
	}
	return s
}

func (s *shop) plan(host string) *lifecycle.Plan {
	args, _ := json.Marshal(host)
	return &lifecycle.Plan{ID: "replaced", Kind: "flash", Target: host, Args: args,
		Steps: []lifecycle.Step{
			{ID: "flash", Effect: lifecycle.OneShot,
				Done: func(ctx context.Context) (bool, error) {
					s.mu.Lock()
					defer s.mu.Unlock()
					e, _ := lifecycle.ExecutionFrom(ctx)
					return s.flashed[e.Run] > 0, nil
				},
				Do: func(ctx context.Context) error {
					s.mu.Lock()
					defer s.mu.Unlock()
					e, _ := lifecycle.ExecutionFrom(ctx)
					s.flashed[e.Run]++
					return nil
				}},
			{ID: "boot", Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
				s.mu.Lock()
				broken := s.broken[host]
				s.mu.Unlock()
				if broken {
					return lifecycle.Errorf(lifecycle.Precondition, "boot", host, "no DHCP")
				}
				return nap(ctx, 5*time.Minute)
			}},
		},
		Finally: []lifecycle.Step{{ID: "tidy", Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}},
	}
}

// process is a simulated process that uses the jobs until it is killed.
type process struct {
	*rollout.Jobs
	name string
	kill func()
}

func (s *shop) process(ctx context.Context) process {
	s.mu.Lock()
	s.started++
	name := fmt.Sprintf("p%d", s.started)
	s.mu.Unlock()
	c := s.store.Controller(name)
	ctx, cancel := context.WithCancel(ctx)
	p := process{name: name, kill: func() { c.Kill(); cancel() }}
	p.Jobs = &rollout.Jobs{Journal: c, Options: []lifecycle.Option{lifecycle.WithOwner(name)},
		Make: func(_ context.Context, job rollout.Job) (*rollout.Rollout, error) {
			if job.Kind != "flash" {
				return nil, lifecycle.Errorf(lifecycle.NotFound, "shop", "", "no jobs of the kind %q here", job.Kind)
			}
			var hosts []string
			if err := json.Unmarshal(job.Args, &hosts); err != nil {
				return nil, lifecycle.Errorf(lifecycle.Invalid, "shop", "", "the hosts: %w", err)
			}
			r := &rollout.Rollout{Target: "hosts of the shop", Hosts: hosts, Policy: rollout.Policy{Width: 2, Stagger: time.Second},
				Plan: func(_ context.Context, h string) (*lifecycle.Plan, error) {
					s.mu.Lock()
					defer s.mu.Unlock()
					if s.unplanned {
						return nil, lifecycle.Errorf(lifecycle.Precondition, "shop", h, "no plan")
					}
					return s.plan(h), nil
				},
				Planner: func(_ context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
					var h string
					err := json.Unmarshal(args, &h)
					return s.plan(h), err
				}}
			r.Out = func(context.Context) ([]lifecycle.Outage, error) {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.out, nil
			}
			if s.around {
				r.Before = func(context.Context) (*lifecycle.Plan, error) { return s.plan("first"), nil }
				r.After = func(context.Context) (*lifecycle.Plan, error) { return s.plan("last"), nil }
			}
			return r, nil
		}}
	go func() { _ = p.Serve(ctx) }()
	return p
}

func ended(t *testing.T, j *rollout.Jobs, id string) rollout.Status {
	t.Helper()
	var last rollout.Status
	ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()
	require.NoError(t, j.Watch(ctx, id, func(s rollout.Status) error { last = s; return nil }))
	return last
}

var flashThree = rollout.Job{Kind: "flash", Args: json.RawMessage(`["w1","w2","w3"]`), Labels: map[string]string{"by": "me"}}

func TestJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := newShop("w2")
		p := s.process(ctx)
		id, err := p.Create(ctx, flashThree)
		require.NoError(t, err)

		_, err = p.Create(ctx, flashThree)
		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held, "one job at a time")
		require.Equal(t, id, held.Run)
		_, err = p.Create(ctx, rollout.Job{Kind: "other"})
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorIs(t, p.Retry(ctx, id), lifecycle.Precondition, "it has not ended")

		failed := ended(t, p.Jobs, id)
		require.Equal(t, lifecycle.Failed, failed.State)
		require.Equal(t, "me", failed.Job.Labels["by"])
		require.Contains(t, failed.Hosts.Hosts[1].Message, "no DHCP")
		require.Zero(t, failed.Hosts.Hosts[2].Attempts, "halted before")

		s.mu.Lock()
		clear(s.broken)
		s.mu.Unlock()
		require.NoError(t, p.Retry(ctx, id))
		done := ended(t, p.Jobs, id)
		require.Equal(t, lifecycle.Done, done.State, done.Message)
		require.Equal(t, []int{1, 2, 1}, []int{done.Hosts.Hosts[0].Attempts, done.Hosts.Hosts[1].Attempts, done.Hosts.Hosts[2].Attempts})
		require.ErrorIs(t, p.Retry(ctx, id), lifecycle.Precondition, "nothing is left")

		again, err := p.Rerun(ctx, id)
		require.NoError(t, err)
		require.NoError(t, p.Delete(ctx, again, "me", "a mistake"))
		require.Eventually(t, func() bool { _, err := p.Get(ctx, again); return errors.Is(err, lifecycle.NotFound) }, time.Hour, time.Minute)
		all, err := p.List(ctx, nil)
		require.NoError(t, err)
		require.Len(t, all, 1)
		for run, n := range s.flashed {
			require.Equal(t, 1, n, run)
		}
	})
}

// A canceled job can be retried, and the old request to cancel is ignored.
func TestJobRetriedAfterCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := newShop()
		p := s.process(ctx)
		id, err := p.Create(ctx, flashThree)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, p.Control(id, "me").Cancel(ctx, "not now"))
		require.Equal(t, lifecycle.CanceledBy, ended(t, p.Jobs, id).State)
		require.NoError(t, p.Retry(ctx, id))
		require.Equal(t, lifecycle.Done, ended(t, p.Jobs, id).State)
		for run, n := range s.flashed {
			require.Equal(t, 1, n, run)
		}
	})
}

// Update changes a job that no process drives, but cannot remove hosts that have begun.
func TestJobUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := newShop()
		p := s.process(ctx)
		id, err := p.Create(ctx, flashThree)
		require.NoError(t, err)
		hosts := func(text string) func(*rollout.Job) error {
			return func(j *rollout.Job) error { j.Args = json.RawMessage(text); return nil }
		}
		time.Sleep(time.Minute)
		require.ErrorIs(t, p.Update(ctx, id, hosts(`["w1","w2"]`)), lifecycle.Conflict, "it is driven")
		p.kill()
		idle := s.store.Controller("idle")
		jobs := &rollout.Jobs{Journal: idle, Make: p.Make}
		require.ErrorIs(t, jobs.Update(ctx, id, hosts(`["w2","w3"]`)), lifecycle.Precondition, "w1 has begun")
		require.NoError(t, jobs.Update(ctx, id, hosts(`["w1","w2","w4"]`)))
		q := s.process(ctx)
		done := ended(t, q.Jobs, id)
		require.Equal(t, lifecycle.Done, done.State, done.Message)
		require.Equal(t, "w4", done.Hosts.Hosts[2].Host)
		require.Len(t, done.Steps, 3)
		require.Len(t, s.flashed, 3)
	})
}

// After a crash before or after any write, another process takes over, and each one-shot effect happens once.
func TestJobsKilledAnywhere(t *testing.T) {
	scene := func(kill int, before bool) (writes int) {
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			s := newShop("w2")
			var mu sync.Mutex
			alive := map[string]process{}
			start := func() process {
				p := s.process(ctx)
				mu.Lock()
				defer mu.Unlock()
				alive[p.name] = p
				return p
			}
			s.store.OnAppend(func(now bool, lease lifecycle.Lease, _ lifecycle.Record) error {
				mu.Lock()
				if now {
					writes++
				}
				p, hit := alive[lease.Owner]
				hit = hit && writes == kill && now == before
				if hit {
					delete(alive, lease.Owner)
				}
				mu.Unlock()
				if hit {
					p.kill()
					start()
				}
				return nil
			})
			start()
			viewer := &rollout.Jobs{Journal: s.store.Controller("viewer")}
			// ask calls f in a living process until there reports the wanted result.
			ask := func(f func(j *rollout.Jobs) error, there func([]rollout.Status) bool) []rollout.Status {
				for range 5 {
					err := f(start().Jobs)
					all, listed := viewer.List(ctx, nil)
					require.NoError(t, listed)
					if there(all) {
						return all
					}
					require.Error(t, err)
					time.Sleep(time.Second) // the process that ended the job may not have let go of it yet
				}
				require.Fail(t, "it did not happen")
				return nil
			}
			create := func(j *rollout.Jobs) error { _, err := j.Create(ctx, flashThree); return err }
			id := ask(create, func(all []rollout.Status) bool { return len(all) == 1 })[0].Run
			require.Equal(t, lifecycle.Failed, ended(t, viewer, id).State)
			s.mu.Lock()
			clear(s.broken)
			s.mu.Unlock()
			ask(func(j *rollout.Jobs) error { return j.Retry(ctx, id) }, func(all []rollout.Status) bool { return all[0].State != lifecycle.Failed })
			got := ended(t, viewer, id)
			require.Equal(t, lifecycle.Done, got.State, "killed at %d, before: %v: %s", kill, before, got.Message)
			again := func(j *rollout.Jobs) error { _, err := j.Rerun(ctx, id); return err }
			id2 := ask(again, func(all []rollout.Status) bool { return len(all) == 2 })[1].Run
			require.Equal(t, lifecycle.Done, ended(t, viewer, id2).State)
			require.Len(t, s.flashed, 6)
			for run, n := range s.flashed {
				require.Equal(t, 1, n, "%s, killed at %d, before: %v", run, kill, before)
			}
		})
		return writes
	}
	total := scene(0, true)
	require.Greater(t, total, 50)
	step := 1
	if raceDetector { // many times as slow
		step = 9
	}
	points := 0
	for kill := 1; kill <= total; kill += step {
		scene(kill, true)
		scene(kill, false)
		points += 2
	}
	t.Logf("%d kill points", points)
}

// A host that waits for its retry can be skipped.
func TestSkipAfterRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := newShop("w1")
		p := s.process(ctx)
		id, err := p.Create(ctx, rollout.Job{Kind: "flash", Args: json.RawMessage(`["w1"]`)})
		require.NoError(t, err)
		require.Equal(t, lifecycle.Failed, ended(t, p.Jobs, id).State)
		p.kill()
		idle := &rollout.Jobs{Journal: s.store.Controller("idle"), Make: p.Make}
		require.NoError(t, idle.Retry(ctx, id))
		require.NoError(t, idle.Control(id, "ops").Skip(ctx, "w1", "it is broken"))
	})
}

// Before runs again for retried hosts, because After has undone it.
func TestRetryPreparesAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := newShop("w1")
		s.around = true
		p := s.process(ctx)
		id, err := p.Create(ctx, rollout.Job{Kind: "flash", Args: json.RawMessage(`["w1"]`)})
		require.NoError(t, err)
		require.Equal(t, lifecycle.Failed, ended(t, p.Jobs, id).State)
		s.mu.Lock()
		s.broken = nil
		s.mu.Unlock()
		require.NoError(t, p.Retry(ctx, id))
		require.Equal(t, lifecycle.Done, ended(t, p.Jobs, id).State)
		for _, run := range []string{"before-all", "before-all-2", "after-all", "after-all-2"} {
			require.Equal(t, lifecycle.Done, stateOf(t, s.store, id+"-"+run), run)
		}
	})
}

// A host whose run somebody retried by itself is tried again by the job's own retry.
func TestRetryAfterHostWasRetriedAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := newShop("w1")
		p := s.process(ctx)
		id, err := p.Create(ctx, rollout.Job{Kind: "flash", Args: json.RawMessage(`["w1"]`)})
		require.NoError(t, err)
		require.Equal(t, lifecycle.Failed, ended(t, p.Jobs, id).State)
		planner := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
			return s.plan("w1"), nil
		}
		require.ErrorContains(t, lifecycle.Retry(ctx, rollout.RunID(id, "w1"), planner, lifecycle.WithJournal(s.store)), "no DHCP")
		s.mu.Lock()
		clear(s.broken)
		s.mu.Unlock()
		require.NoError(t, p.Retry(ctx, id))
		require.Equal(t, lifecycle.Done, ended(t, p.Jobs, id).State)
	})
}

// A host that failed is not tried again only because its rollout was interrupted, even if the first attempt could not be planned.
func TestInterruptedRetryIsNoRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := newShop("w1")
		s.unplanned = true
		p := s.process(ctx)
		id, err := p.Create(ctx, rollout.Job{Kind: "flash", Args: json.RawMessage(`["w1"]`)})
		require.NoError(t, err)
		require.Contains(t, ended(t, p.Jobs, id).Hosts.Hosts[0].Message, "no plan")
		s.mu.Lock()
		s.unplanned = false
		s.mu.Unlock()
		s.store.OnAppend(func(before bool, _ lifecycle.Lease, rec lifecycle.Record) error {
			if before && rec.Run == id && rec.Type == lifecycle.RecordResult {
				p.kill()
			}
			return nil
		})
		require.NoError(t, p.Retry(ctx, id))
		time.Sleep(time.Hour)
		s.store.OnAppend(nil)
		require.Equal(t, lifecycle.Failed, ended(t, s.process(ctx).Jobs, id).State)
		records, err := s.store.Records(ctx, rollout.RunID(id, "w1"))
		require.NoError(t, err)
		for _, rec := range records {
			require.NotEqual(t, lifecycle.RecordRetry, rec.Type)
		}
	})
}

// A job whose kind no process knows can be canceled and deleted. Hosts in the middle of a run need a process that knows the kind.
func TestJobOfUnknownKindEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s := newShop()
		s.around = true
		p := s.process(ctx)
		p.kill()
		owner := &rollout.Jobs{Journal: s.store.Controller("owner"), Make: p.Make} // drives nothing
		var told []string
		stranger := &rollout.Jobs{Journal: s.store.Controller("stranger"), Options: []lifecycle.Option{
			lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventWait {
					told = append(told, e.Detail)
				}
			}),
		}, Make: func(context.Context, rollout.Job) (*rollout.Rollout, error) {
			return nil, lifecycle.Errorf(lifecycle.NotFound, "", "", "what is that?")
		}}
		go func() { _ = stranger.Serve(ctx) }()

		id, err := owner.Create(ctx, flashThree)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.ErrorIs(t, stranger.Run(ctx, id), lifecycle.NotFound)
		require.NoError(t, stranger.Control(id, "ops").Cancel(ctx, "nobody knows it"))
		require.Equal(t, lifecycle.CanceledBy, ended(t, stranger, id).State)

		id, err = owner.Create(ctx, flashThree)
		require.NoError(t, err)
		require.NoError(t, stranger.Delete(ctx, id, "ops", "nobody knows it"))
		time.Sleep(time.Minute)
		_, err = stranger.Get(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
		told = nil

		id, err = owner.Create(ctx, flashThree)
		require.NoError(t, err)
		q := s.process(ctx)
		time.Sleep(7 * time.Minute) // w1 and w2 boot
		q.kill()
		require.NoError(t, stranger.Control(id, "ops").Cancel(ctx, "nobody knows it"))
		time.Sleep(time.Hour)
		require.Len(t, told, 2, "each reason is told once: %q", told)
		require.Contains(t, told[0], "what is that?")
		require.Contains(t, told[1], "unfinished: w1, w2, after-all;")
		err = stranger.Run(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorContains(t, err, `start a program that drives jobs of the kind "flash"`)
		s.process(ctx)
		require.Equal(t, lifecycle.CanceledBy, ended(t, stranger, id).State)
		require.Equal(t, lifecycle.Done, stateOf(t, s.store, id+"-after-all"))
	})
}

// pruned counts the listings of all runs, which only pruning needs.
type pruned struct {
	*journal.Memory
	scans int
}

func (p *pruned) Find(ctx context.Context, q lifecycle.Query) ([]lifecycle.Head, error) {
	if q == (lifecycle.Query{}) {
		p.scans++
	}
	return p.Memory.Find(ctx, q)
}

// A server prunes its journal once an hour, which reads all of it.
func TestServePrunes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := &pruned{Memory: journal.NewMemory()}
		for id, age := range map[string]time.Duration{"old": 25 * time.Hour, "recent": 21 * time.Hour} {
			lease, err := j.Acquire(t.Context(), id, id, "test")
			require.NoError(t, err)
			at, plan := time.Now().Add(-age), &lifecycle.PlanRecord{Kind: "job/test", Target: id}
			require.NoError(t, j.Append(t.Context(), lease, lifecycle.Record{Type: lifecycle.RecordPlan, Time: at, Plan: plan}))
			require.NoError(t, j.Append(t.Context(), lease, lifecycle.Record{Type: lifecycle.RecordEnd, Time: at, State: lifecycle.Done}))
			require.NoError(t, j.Release(t.Context(), lease))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 150*time.Minute)
		defer cancel()
		require.NoError(t, (&rollout.Jobs{Journal: j, Keep: 24 * time.Hour}).Serve(ctx))
		require.Equal(t, 3, j.scans)
		left, err := j.Find(t.Context(), lifecycle.Query{})
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, "recent", left[0].Run)
	})
}

// A host that its own failed run left cordoned was taken out by nobody else: a retry begins with it.
func TestRetryOfAHostThatItsRunCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop("a")
		p := s.process(t.Context())
		defer func() { p.kill(); synctest.Wait() }()
		id, err := p.Create(t.Context(), rollout.Job{Kind: "flash", Args: json.RawMessage(`["a","b"]`)})
		require.NoError(t, err)
		require.Equal(t, lifecycle.Failed, ended(t, p.Jobs, id).State)

		s.mu.Lock()
		s.broken["a"] = false
		s.out = []lifecycle.Outage{{Host: "a", By: rollout.RunID(id, "a"), Why: "cordoned"}}
		s.mu.Unlock()
		began := time.Now()
		require.NoError(t, p.Retry(t.Context(), id))
		require.Equal(t, lifecycle.Done, ended(t, p.Jobs, id).State)
		require.Less(t, time.Since(began), time.Hour)
	})
}

// interrupting is a journal whose reader is interrupted after it has listed the runs.
type interrupting struct {
	*journal.Memory
	stop context.CancelFunc
}

func (j interrupting) Find(context.Context, lifecycle.Query) ([]lifecycle.Head, error) {
	j.stop()
	return []lifecycle.Head{{Run: "rollout-1"}, {Run: "rollout-2"}}, nil
}

func (interrupting) Records(ctx context.Context, _ string) ([]lifecycle.Record, error) {
	return nil, ctx.Err()
}

// A server that is interrupted reports no job as unreadable.
func TestServeInterrupted(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var told []string
	j := rollout.Jobs{Journal: interrupting{journal.NewMemory(), stop}, Options: []lifecycle.Option{
		lifecycle.WithObserver(func(e lifecycle.Event) { told = append(told, e.Detail) }),
	}}
	require.NoError(t, j.Serve(ctx))
	require.Empty(t, told)
}

func TestNotBeforeInWords(t *testing.T) {
	start := time.Date(2026, 11, 20, 18, 0, 0, 0, time.UTC)
	d := rollout.Decide(rollout.Policy{NotBefore: start}, rollout.State{Healthy: 1, Hosts: []rollout.HostState{{Host: "a"}}}, start.Add(-time.Hour))
	require.Equal(t, "the rollout begins at 2026-11-20T18:00:00Z", d.Why[0].String())
}

// slowReader has read a run's records right before the last one was written.
type slowReader struct {
	*journal.Controller
	reads int
}

func (r *slowReader) Records(ctx context.Context, id string) ([]lifecycle.Record, error) {
	records, err := r.Controller.Records(ctx, id)
	if r.reads++; err == nil && r.reads == 1 {
		records = records[:len(records)-1]
	}
	return records, err
}

// A job that ends while it is deleted is deleted, too.
func TestJobDeletedAtItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop()
		p := s.process(t.Context())
		id, err := p.Create(t.Context(), flashThree)
		require.NoError(t, err)
		require.NoError(t, p.Watch(t.Context(), id, func(rollout.Status) error { return nil }))
		other := &rollout.Jobs{Journal: &slowReader{Controller: s.store.Controller("reader")}}
		require.NoError(t, other.Delete(t.Context(), id, "me", "a mistake"))
		_, err = p.Get(t.Context(), id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

// overtaken is a journal in which others act right after the first read.
type overtaken struct {
	*journal.Controller
	act func()
}

func (o *overtaken) Records(ctx context.Context, id string) ([]lifecycle.Record, error) {
	records, err := o.Controller.Records(ctx, id)
	if act := o.act; act != nil {
		o.act = nil
		act()
	}
	return records, err
}

// A job that somebody retries while it is deleted is canceled.
func TestJobRetriedWhileItIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := newShop()
		p := s.process(ctx)
		id, err := p.Create(ctx, flashThree)
		require.NoError(t, err)
		require.NoError(t, p.Control(id, "me").Cancel(ctx, "not now"))
		require.Equal(t, lifecycle.CanceledBy, ended(t, p.Jobs, id).State)
		other := &rollout.Jobs{Journal: &overtaken{s.store.Controller("other"), func() { require.NoError(t, p.Retry(ctx, id)) }}}
		require.NoError(t, other.Delete(ctx, id, "me", "a mistake"))
		time.Sleep(24 * time.Hour)
		require.NotContains(t, s.flashed, rollout.RunID(id, "w2")) // w1 may begin at once, w2 a second later
		_, err = p.Get(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

// After a change of its configuration, a server may not know the kind of a job that it drove before. The server and the job say so.
func TestJobThatNobodyDrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := newShop()
		p := s.process(ctx)
		id, err := p.Create(ctx, flashThree)
		require.NoError(t, err)
		p.kill()
		told := 0
		later := &rollout.Jobs{Journal: s.store.Controller("later"),
			Options: []lifecycle.Option{lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Run == id && strings.Contains(e.Detail, "flash is not configured") {
					told++
				}
			})},
			Make: func(context.Context, rollout.Job) (*rollout.Rollout, error) {
				return nil, lifecycle.Errorf(lifecycle.NotFound, "", "", "flash is not configured")
			}}
		go func() { _ = later.Serve(ctx) }()
		time.Sleep(time.Hour)
		require.Equal(t, 1, told)
		status, err := later.Get(ctx, id)
		require.NoError(t, err)
		require.Contains(t, later.WaitsFor(ctx, status), "flash is not configured")
	})
}

// counted counts which runs are read.
type counted struct {
	*journal.Memory
	read map[string]int
}

func (c counted) Records(ctx context.Context, run string) ([]lifecycle.Record, error) {
	c.read[run]++
	return c.Memory.Records(ctx, run)
}

// TestListReadsNoHostRuns: Serve lists the jobs at each poll, and a journal may have thousands of ended runs of hosts.
func TestListReadsNoHostRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop()
		p := s.process(t.Context())
		id, err := p.Create(t.Context(), flashThree)
		require.NoError(t, err)
		ended(t, p.Jobs, id)
		p.kill()
		store := counted{s.store, map[string]int{}}
		jobs := rollout.Jobs{Journal: store}
		for range 3 {
			all, err := jobs.List(t.Context(), nil)
			require.NoError(t, err)
			require.Len(t, all, 1)
		}
		require.Equal(t, map[string]int{id: 3}, store.read)
	})
}

// A client that asks what a job waits for gets an answer also while the service that knows the hosts that are out does not answer.
func TestJobWaitsForAServiceThatIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop()
		j := &rollout.Jobs{Journal: s.store, Make: func(context.Context, rollout.Job) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: []string{"w1"}, Plan: func(_ context.Context, h string) (*lifecycle.Plan, error) { return s.plan(h), nil },
				Out: func(ctx context.Context) ([]lifecycle.Outage, error) { <-ctx.Done(); return nil, ctx.Err() }}, nil
		}}
		id, err := j.Create(t.Context(), flashThree)
		require.NoError(t, err)
		status, err := j.Get(t.Context(), id)
		require.NoError(t, err)
		began := time.Now()
		require.Contains(t, j.WaitsFor(t.Context(), status), "the hosts that are out are unknown")
		require.Less(t, time.Since(began), 10*time.Second)
		require.NoError(t, j.Delete(t.Context(), id, "me", "a mistake"))
		status, err = j.Get(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, "canceled by me: a mistake: ends at the next safe point", j.WaitsFor(t.Context(), status))
	})
}

// fullJournal has no space for a lease.
type fullJournal struct{ lifecycle.Journal }

func (fullJournal) Acquire(context.Context, string, string, string) (lifecycle.Lease, error) {
	return lifecycle.Lease{}, lifecycle.Errorf(lifecycle.Unavailable, "", "", "no space left on device")
}

// Lock waits for other callers only: an error of the journal is returned at once.
func TestLockInAFullJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := (&rollout.Jobs{Journal: fullJournal{newShop().store}}).Lock(t.Context(), "creation")
		require.ErrorContains(t, err, "no space left on device")
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.Zero(t, time.Since(began))
	})
}
