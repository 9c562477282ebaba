package job_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// After a crash before or after any write, another process takes over, and each one-shot effect
// happens once.
func TestJobsKilledAnywhere(t *testing.T) {
	const beforeWrite, afterWrite = true, false
	total := runJobsKilledAt(t, 0, beforeWrite)
	require.Greater(t, total, 50)

	for write := 1; write <= total; write += level.Size(7, 1, 1) {
		t.Run(fmt.Sprint("before write ", write), func(t *testing.T) { runJobsKilledAt(t, write, beforeWrite) })
		t.Run(fmt.Sprint("after write ", write), func(t *testing.T) { runJobsKilledAt(t, write, afterWrite) })
	}
}

// runJobsKilledAt fails, continues and repeats a job. It kills the server that makes the given
// journal write (0 is none), and returns the number of writes.
func runJobsKilledAt(t *testing.T, write int, before bool) (writes int) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w2")
		var mu sync.Mutex
		alive := map[string]testProcess{}
		start := func() testProcess {
			server := site.startServer(t)
			mu.Lock()
			defer mu.Unlock()
			alive[server.name] = server
			return server
		}

		// Replace the killed server at once.
		site.store.OnAppend(func(isBefore bool, lease journal.Lease, _ journal.Record) error {
			mu.Lock()
			if isBefore {
				writes++
			}
			server, isAlive := alive[lease.Owner]
			hit := isAlive && writes == write && isBefore == before
			if hit {
				delete(alive, lease.Owner)
			}
			mu.Unlock()
			if hit {
				server.kill()
				start()
			}
			return nil
		})
		start()
		viewer := site.startClient(t)

		// send repeats a request in new processes until the wanted number of jobs is open or done.
		send := func(want int, request func(testProcess) error) (newest string) {
			for range 5 {
				err := request(start())
				all, readErr := viewer.List(ctx, job.Filter{})
				require.NoError(t, readErr)
				if len(all) == want && all[0].State != lifecycle.StateFailed {
					return all[0].ID
				}
				require.Error(t, err)
				time.Sleep(time.Second)
			}
			require.FailNow(t, "the request has no effect")
			return ""
		}
		submit := func(server testProcess) error {
			_, err := server.Submit(ctx, newFlashSpec("w1", "w2", "w3"))
			return err
		}

		id := send(1, submit)
		require.Equal(t, lifecycle.StateFailed, viewer.waitForJob(t, id).State)

		site.repairHosts()
		send(1, func(server testProcess) error { return server.Continue(ctx, id) })
		require.NoError(t, viewer.waitForJob(t, id).Err())

		again := send(2, submit)
		require.Equal(t, lifecycle.StateDone, viewer.waitForJob(t, again).State)
		site.requireFlashedRuns(t, 6)
	})
	return writes
}
