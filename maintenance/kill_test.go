package maintenance_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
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
	const beforeWrite, afterWrite = true, false
	total := runSessionKilledAt(t, 0, beforeWrite)
	require.Greater(t, total, 40)

	stride := level.Size(45, 9, 1)
	for write := 1; write <= total; write += stride {
		t.Run(fmt.Sprint("before write ", write), func(t *testing.T) { runSessionKilledAt(t, write, beforeWrite) })
		t.Run(fmt.Sprint("after write ", write), func(t *testing.T) { runSessionKilledAt(t, write, afterWrite) })
	}
}

// runSessionKilledAt kills the process that makes the given journal write (0 is none), and returns
// the number of writes.
func runSessionKilledAt(t *testing.T, write int, before bool) (writes int) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 2})
		cluster.broken["patch_os ncn-w001"] = true
		processes := &supervisor{t: t, cluster: cluster, kill: map[string]func(){}}
		processes.killAtWrite(write, before, &writes)
		viewer := cluster.newSessionService(canceledContext(), cluster.Journal().Process("viewer"))
		session := sessionForAllWorkers(t)
		session.Workflow = "reboot"

		var sessions []job.Status
		submit := func(jobs *job.Service) error {
			_, err := jobs.Submit(ctx, session)
			return err
		}
		processes.retryUntil(submit, func() bool {
			var err error
			sessions, err = viewer.jobs().List(ctx, job.Filter{})
			return err == nil && len(sessions) == 1
		})
		id := sessions[0].ID
		require.Equal(t, "MAINTENANCE_FAILED", waitForSession(t, viewer, id))
		cluster.requireCordoned(t, "ncn-w001")
		firstAttempt := cluster.takeCompleted()

		cluster.repairPlugins()
		processes.retryUntil(func(jobs *job.Service) error { return jobs.Continue(ctx, id) }, func() bool {
			state, err := viewer.sessionState(ctx, id)
			return err == nil && state != "MAINTENANCE_FAILED"
		})
		state := waitForSession(t, viewer, id)

		status, err := viewer.jobs().Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, "MAINTENANCE_DONE", state, status.Message)
		cluster.requireNoHostCordoned(t)
		require.Equal(t, []string{"prepare", "patch_os ncn-w001", "patch_os ncn-w002", "finalize"},
			slices.Concat(firstAttempt, cluster.takeCompleted()))
	})
	return writes
}

// supervisor starts processes that serve sessions, and replaces the one that is killed.
type supervisor struct {
	t       *testing.T
	cluster *testCluster

	mu      sync.Mutex
	started int
	kill    map[string]func() // for each live process, by name
}

// start starts a process. The caller must hold mu.
func (s *supervisor) start() *job.Service {
	s.started++
	name := fmt.Sprint("p", s.started)
	ctx, cancel := context.WithCancel(s.t.Context())
	process := s.cluster.Journal().Process(name)
	s.kill[name] = func() {
		process.Kill()
		cancel()
	}
	return s.cluster.newSessionService(ctx, process, lifecycle.WithOwner(name)).jobs()
}

// killAtWrite counts the journal writes, and kills the writer before or after the given one.
func (s *supervisor) killAtWrite(write int, before bool, count *int) {
	s.cluster.Journal().OnAppend(func(isBefore bool, lease journal.Lease, _ journal.Record) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if isBefore {
			*count++
		}
		if kill := s.kill[lease.Owner]; kill != nil && *count == write && isBefore == before {
			delete(s.kill, lease.Owner)
			kill()
			s.start()
		}
		return nil
	})
}

// retryUntil sends a request to one new process after another, until it has taken effect.
func (s *supervisor) retryUntil(request func(*job.Service) error, hasTakenEffect func() bool) {
	for range 5 {
		s.mu.Lock()
		jobs := s.start()
		s.mu.Unlock()

		err := request(jobs)
		if hasTakenEffect() {
			return
		}
		require.Error(s.t, err)
		time.Sleep(time.Second)
	}
	require.Fail(s.t, "the request has no effect")
}
