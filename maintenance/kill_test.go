package maintenance_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// A session fails, is continued, and its process dies before or after any of its durable writes:
// another process takes over, each action runs once on a drained host, and no host stays cordoned.
func TestKilledAnywhere(t *testing.T) {
	scene := func(kill int, before bool) (writes int) {
		runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
			s.broken["patch_os ncn-w001"] = true
			var mu sync.Mutex
			alive := map[string]func(){} // by the name of the process
			started := 0
			start := func() *sessionService {
				started++
				name := fmt.Sprint("p", started)
				ctx, cancel := context.WithCancel(ctx)
				c := s.Journal().Process(name)
				m := s.newSessionService(ctx, c, lifecycle.WithOwner(name))
				m.jobs() // serves
				alive[name] = func() { c.Kill(); cancel() }
				return m
			}
			s.Journal().OnAppend(func(now bool, lease journal.Lease, _ journal.Record) error {
				mu.Lock()
				defer mu.Unlock()
				if now {
					writes++
				}
				if die := alive[lease.Owner]; die != nil && writes == kill && now == before {
					delete(alive, lease.Owner)
					die()
					start()
				}
				return nil
			})
			viewer := s.newSessionService(canceledContext(), s.Journal().Process("viewer"))
			// ask has a new process do it, until it is so.
			ask := func(do func(*sessionService) error, isSo func() bool) {
				for range 5 {
					mu.Lock()
					m := start()
					mu.Unlock()
					err := do(m)
					if isSo() {
						return
					}
					require.Error(t, err)
					time.Sleep(time.Second)
				}
				require.Fail(t, "it did not happen")
			}
			session := mustParseSession(t, twoHosts)
			session.Workflow = "reboot"
			var all []job.Status
			ask(func(m *sessionService) error { _, err := m.jobs().Submit(ctx, session); return err }, func() bool {
				var err error
				all, err = viewer.jobs().List(ctx, job.Filter{})
				return err == nil && len(all) == 1
			})
			require.Equal(t, "MAINTENANCE_FAILED", waitForSession(t, viewer, all[0].ID))
			s.assertCordoned(t, "ncn-w001")
			did := s.clearFailures()
			ask(func(m *sessionService) error { return m.jobs().Continue(ctx, all[0].ID) }, func() bool {
				state, err := viewer.sessionState(ctx, all[0].ID)
				return err == nil && state != "MAINTENANCE_FAILED"
			})
			state := waitForSession(t, viewer, all[0].ID)
			d, err := viewer.jobs().Get(ctx, all[0].ID, job.WithSteps)
			require.NoError(t, err)
			require.Equal(t, "MAINTENANCE_DONE", state, "killed at %d, before: %v: %s", kill, before, d.Message)
			s.assertNoHostCordoned(t)
			require.Equal(t, []string{"prepare", "patch_os ncn-w001", "patch_os ncn-w002", "finalize"},
				slices.Concat(did, s.clearFailures()),
				"killed at %d, before: %v", kill, before)
		})
		return writes
	}
	total := scene(0, true)
	require.Greater(t, total, 40)
	stride := level.Size(45, 9, 1)
	for kill := 1; kill <= total; kill += stride {
		scene(kill, true)
		scene(kill, false)
	}
	t.Logf("%d durable writes, killed before and after every %d", total, stride)
}

func canceledContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// A session over many hosts, fifty at a time. 1,000 take some 10 seconds of one core, most of them
// in the cluster that is simulated.
func TestLargeSession(t *testing.T) {
	size := level.Sample(10, 100)
	began := time.Now()
	runInSynctest(t, fakes.Layout{Workers: size}, func(ctx context.Context, t *testing.T, s *testCluster) {
		m := s.newSessionService(ctx, s.Journal())
		m.MaxConcurrent = level.Sample(5, 50)
		id, err := m.jobs().Submit(ctx, mustParseSession(t, twoHosts))
		require.NoError(t, err)
		require.Equal(t, "MAINTENANCE_DONE", waitForSession(t, m, id))
		require.Len(t, s.clearFailures(), size+2)
	})
	t.Logf("%d hosts: %v of real time", size, time.Since(began))
}
