package bootsrv_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// auditLog collects audit records.
type auditLog struct {
	mu      sync.Mutex
	fetches []bootsrv.FetchRecord
}

func (l *auditLog) recordFetch(f bootsrv.FetchRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetches = append(l.fetches, f)
}

func (l *auditLog) recordedFetches() []bootsrv.FetchRecord {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]bootsrv.FetchRecord(nil), l.fetches...)
}

func TestAudit(t *testing.T) {
	others := goleak.IgnoreCurrent()
	var audit auditLog
	srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = audit.recordFetch })

	etag := srv.get("10.0.0.1", "/ignition/u1").Header().Get("Etag")
	srv.get("10.0.0.1", "/ignition/u1", "If-None-Match", etag)
	srv.get("10.0.0.1", "/ignition/bin", "Range", "bytes=0-2")
	srv.get("10.9.9.9", "/kickstart/raw.ks")
	srv.get("10.9.9.9", "/elsewhere")
	require.NoError(t, srv.Close(context.Background()))

	goleak.VerifyNone(t, others)
	n1, unknown := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.9.9.9")
	raw := sha256.Sum256([]byte("raw text"))
	want := []bootsrv.FetchRecord{
		{Endpoint: bootsrv.Ignition, Name: "u1", Client: n1, Node: "n1", Status: 200, ETag: etag, Bytes: 9},
		{Endpoint: bootsrv.Ignition, Name: "u1", Client: n1, Node: "n1", Status: 304, ETag: etag},
		{Endpoint: bootsrv.IgnitionBin, Client: n1, Node: "n1", Status: 206, ETag: `"v1"`, Bytes: 3},
		{
			Endpoint: bootsrv.Kickstart, Name: "raw.ks", Client: unknown, Status: 200,
			ETag: `"` + hex.EncodeToString(raw[:]) + `"`, Bytes: 8,
		},
		{Client: unknown, Status: 404},
	}
	ignore := cmpopts.IgnoreFields(bootsrv.FetchRecord{}, "At", "Took", "Note")
	got := audit.recordedFetches()
	got[4].Bytes = 0
	require.Empty(t, cmp.Diff(want, got, ignore, cmpopts.EquateComparable(netip.Addr{})))
	require.NotEmpty(t, got[4].Note)
	require.NotZero(t, got[0].At)
}

func TestAuditNeverSlowsABoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := make(chan struct{})
		var audit atomic.Int64
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Audit = func(bootsrv.FetchRecord) {
				<-hold
				if audit.Add(1) == 2 {
					panic(errors.New("the audit broke"))
				}
			}
		})
		require.Zero(t, srv.LostAuditRecords())

		srv.get("10.0.0.1", "/kickstart/raw.ks")
		time.Sleep(time.Second)
		synctest.Wait() // the audit function is now blocked on the first record
		for range bootsrv.AuditQueueSize + 6 {
			require.Equal(t, 200, srv.get("10.0.0.1", "/kickstart/raw.ks").Code)
		}
		require.EqualValues(t, 6, srv.LostAuditRecords())

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, srv.Close(ctx), lifecycle.Timeout)

		close(hold)
		require.NoError(t, srv.Close(t.Context()))
		require.EqualValues(t, bootsrv.AuditQueueSize+1, audit.Load())
		require.EqualValues(t, 7, srv.LostAuditRecords(), "the record that caused the panic is lost too")

		require.Equal(t, 200, srv.get("10.0.0.1", "/kickstart/raw.ks").Code)
		require.EqualValues(t, 8, srv.LostAuditRecords(), "a fetch after Close is counted as lost")
	})
}

// disconnectingWriter is a client that closes its connection as soon as it has the response.
type disconnectingWriter struct {
	*httptest.ResponseRecorder
	leave func()
}

func (w disconnectingWriter) Write(p []byte) (int, error) {
	defer w.leave()
	return w.ResponseRecorder.Write(p)
}

// The audit has the status of a refusal that was sent, even when the client hangs up right after
// it.
func TestAuditRecordsRefusalAfterHangup(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var seen []bootsrv.FetchRecord
	s := bootsrv.New(bootsrv.Config{
		Content: bootsrv.NewDir(t.TempDir()), Audit: func(f bootsrv.FetchRecord) { seen = append(seen, f) },
	})

	s.ServeHTTP(disconnectingWriter{httptest.NewRecorder(), cancel},
		httptest.NewRequestWithContext(ctx, http.MethodGet, "/nothing", nil))
	require.NoError(t, s.Close(t.Context()))

	require.Len(t, seen, 1)
	require.Equal(t, http.StatusNotFound, seen[0].Status)
}
