package rest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/pipehttp"
	"github.com/ncnkit/lifecycle/journal"
)

func TestClientThatStopsReadingIsDropped(t *testing.T) {
	for _, path := range []string{"/jobs", "/openapi.json"} {
		t.Run(path, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn, stop := pipehttp.Get(newEmbeddedServer(t, fakes.Layout{Workers: 1}).Handler(), path)
				defer stop()

				time.Sleep(time.Hour)

				_, err := conn.Read(make([]byte, 1))
				require.ErrorIs(t, err, io.EOF)
			})
		})
	}
}

func TestReadyzFailsWhileTheJournalCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})
		srv.Site.Journal = journal.NewDir(dir)
		srv.expect(t, http.StatusOK, "GET /readyz", "")

		// Unlike a file mode, this also stops root.
		obstacle := filepath.Join(dir, "targets", "readiness_probe", "owner.tmp")
		require.NoError(t, os.Mkdir(obstacle, 0o700))
		srv.expect(t, http.StatusServiceUnavailable, "GET /readyz", "")

		require.NoError(t, os.Remove(obstacle))
		srv.expect(t, http.StatusOK, "GET /readyz", "")
		runs, err := srv.Site.Journal.Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		require.Empty(t, runs)
	})
}

func TestReadyzPassesWhileAnotherServerProbes(t *testing.T) {
	srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})
	_, err := srv.Site.Journal.Acquire(t.Context(), "readiness_probe", "readiness_probe", "another server")
	require.NoError(t, err)

	srv.expect(t, http.StatusOK, "GET /readyz", "")
}

func TestReadyzMeetsTheKubeletsTimeoutAfterAnotherClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})
		srv.expect(t, http.StatusOK, "GET /readyz", "")
		began := time.Now()

		srv.expect(t, http.StatusOK, "GET /readyz", "")

		require.Less(t, time.Since(began), time.Second/2, "the default is 1 s, and a real write takes time too")
	})
}

type leaseCounter struct {
	journal.Journal
	leases atomic.Int64
}

func (j *leaseCounter) Acquire(ctx context.Context, target, run, owner string) (journal.Lease, error) {
	j.leases.Add(1)
	return j.Journal.Acquire(ctx, target, run, owner)
}

func TestAnonymousCallersCannotFloodTheJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newEmbeddedServer(t, fakes.Layout{Workers: 1})
		counter := &leaseCounter{Journal: srv.Site.Journal}
		srv.Site.Journal = counter

		var callers sync.WaitGroup
		for range 20 {
			callers.Go(func() { srv.sendRequest("", "GET", "/lifecycle/readyz", "") })
		}
		callers.Wait()

		require.EqualValues(t, 2, counter.leases.Load(), "the others share the probe after the first")
	})
}

func TestTooManyLabelsAreRefused(t *testing.T) {
	labels := map[string]string{}
	for i := range 101 {
		labels[fmt.Sprint("k", i)] = "v"
	}
	text, err := json.Marshal(labels)
	require.NoError(t, err)
	tests := map[string]string{
		"POST /jobs":       `{"kind": "ncn", "spec": {"op": "backup", "hosts": ["ncn-w001"]}, "labels": %s}`,
		"POST /ncn/reboot": `{"hosts": ["ncn-w001"], "dryRun": true, "labels": %s}`,
	}

	for route, body := range tests {
		t.Run(route, func(t *testing.T) {
			srv := newEmbeddedServer(t, fakes.Layout{Workers: 3})

			reply := srv.expect(t, http.StatusBadRequest, route, fmt.Sprintf(body, text))

			require.Contains(t, string(reply), "use at most 100")
		})
	}
}
