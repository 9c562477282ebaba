package s3store_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

const (
	partSize = 5 << 20         // as in newTestConfig
	twoParts = partSize + 1000 // the size of an object that needs a multipart upload

	maxAttempts = 4 // the store gives up on a request after this many failures
)

// A stream of 100 MiB with unknown length needs no more memory than documented.
func TestPutMemoryIsBounded(t *testing.T) {
	level.SkipIfQuick(t, "uploads a large object")

	srv := newFakeS3(t, dialect{})
	cfg := newTestConfig(t, srv)
	cfg.Concurrency = 3
	store := newFastRetryStore(cfg)
	var allocated atomic.Int64 // buffers are reused, so the sum is the peak
	s3store.OnAlloc(store, func(n int64) { allocated.Add(n) })

	require.NoError(t, store.Put(t.Context(), "k", newZeroReader(100<<20)))

	require.LessOrEqual(t, allocated.Load(), cfg.PartSize*int64(cfg.Concurrency+2))
	require.Greater(t, allocated.Load(), cfg.PartSize*2, "parts are sent while others are read")
	require.Equal(t, 20, srv.requestCount("UploadPart"))
	require.Len(t, srv.objects["site/a/k"].data, 100<<20)

	allocated.Store(0)
	require.NoError(t, store.Put(t.Context(), "manifest", strings.NewReader("small")))
	require.Less(t, allocated.Load(), int64(1<<20))
}

func TestDefaultPartSizeFitsTheLargestBackup(t *testing.T) {
	cfg := newTestConfig(t, newFakeS3(t, dialect{}))
	cfg.PartSize = 0
	cfg.MaxObjectSize = backup.MaxArchiveBytes // is invalid if it needs more than 10,000 parts
	store := newFastRetryStore(cfg)
	var allocated atomic.Int64
	s3store.OnAlloc(store, func(n int64) { allocated.Add(n) })

	require.NoError(t, store.Put(t.Context(), "k", newZeroReader(1<<20)))

	require.Less(t, allocated.Load(), int64(5<<20), "a small archive does not take the memory of a whole part")
}

// At part boundaries, Put makes only the necessary requests and stores the content unchanged.
func TestPutAtPartBoundaries(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	const firstBuffer = 64 << 10
	partsBySize := map[int]int{ // 0 parts: a single PutObject
		0:               0,
		1:               0,
		firstBuffer - 1: 0,
		firstBuffer:     0,
		firstBuffer + 1: 0,
		partSize - 1:    0,
		partSize:        0,
		partSize + 1:    2,
		2 * partSize:    2,
		2*partSize + 1:  3,
	}
	for n, parts := range partsBySize {
		t.Run(fmt.Sprintf("%d bytes", n), func(t *testing.T) {
			data := bytes.Repeat([]byte("0123456"), n/7+1)[:n]
			before := srv.requestCount("UploadPart")

			require.NoError(t, store.Put(t.Context(), "k", newUnusualReader(n, data)))

			require.Equal(t, parts, srv.requestCount("UploadPart")-before)
			require.True(t, bytes.Equal(data, srv.objects["site/a/k"].data))
			require.NoError(t, store.Delete(t.Context(), "k"))
		})
	}
}

// newUnusualReader returns a reader with short reads for small n, and otherwise one that returns
// io.EOF with its last bytes.
func newUnusualReader(n int, data []byte) io.Reader {
	if n < 100_000 {
		return struct{ io.Reader }{io.MultiReader(bytes.NewReader(data[:n/2]), bytes.NewReader(data[n/2:]))}
	}
	return &earlyEOFReader{data}
}

type earlyEOFReader struct{ data []byte }

func (e *earlyEOFReader) Read(p []byte) (int, error) {
	n := copy(p, e.data)
	e.data = e.data[n:]
	if len(e.data) == 0 {
		return n, io.EOF
	}
	return n, nil
}

type errorReader struct{ err error }

func (r errorReader) Read([]byte) (int, error) { return 0, r.err }

// The reader's error keeps its kind; nothing is stored, and no upload is left.
func TestReaderFails(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	kinds := map[error]lifecycle.Kind{
		lifecycle.Denied.Errorf("no"): lifecycle.Denied,
		errors.New("other"):           lifecycle.Internal,
		io.ErrUnexpectedEOF:           lifecycle.Internal,
	}
	for _, n := range []int64{0, 1, 64 << 10, partSize, 16 << 20} {
		for err, kind := range kinds {
			t.Run(fmt.Sprintf("%v after %d bytes", err, n), func(t *testing.T) {
				got := store.Put(t.Context(), "k", io.MultiReader(newZeroReader(n), errorReader{err}))

				requireKind(t, kind, got)
				require.ErrorIs(t, got, err)
				objects, uploads := srv.countObjectsAndUploads()
				require.Zero(t, objects+uploads)
			})
		}
	}
}

func TestCanceled(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	ctx, cancel := context.WithCancel(t.Context())

	err := store.Put(ctx, "k", io.MultiReader(newZeroReader(20<<20), callbackReader(cancel), newZeroReader(1<<30)))

	requireKind(t, lifecycle.Canceled, err)
	objects, uploads := srv.countObjectsAndUploads()
	require.Zero(t, objects+uploads)
	require.Equal(t, 1, srv.requestCount("AbortMultipartUpload"))

	for _, op := range []string{"PutObject", "UploadPart", "CompleteMultipartUpload"} {
		t.Run("while "+op+" hangs", func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			srv.injectFaults(op, func(w http.ResponseWriter, r *http.Request, effect func(http.ResponseWriter)) {
				cancel()
				hangUntilDisconnect(w, r, effect)
			})
			size := int64(twoParts)
			if op == "PutObject" {
				size = 100
			}

			requireKind(t, lifecycle.Canceled, store.Put(ctx, "k", newZeroReader(size)))

			objects, uploads := srv.countObjectsAndUploads()
			require.Zero(t, objects+uploads, op)
		})
	}
}

func TestPutRetriesFailedRequests(t *testing.T) {
	ops := []string{
		"PutObject", "UploadPart", "CompleteMultipartUpload", "CreateMultipartUpload", "HeadObject", "GetBucketAcl",
	}
	faults := map[string]fault{
		"slow down": errorResponseFault(503, "SlowDown"),
		"cut":       disconnectMidRequest,
		"damaged":   errorResponseFault(400, "BadDigest"),
	}
	for _, op := range ops {
		for name, f := range faults {
			if name == "damaged" && op == "HeadObject" {
				continue // the response to HEAD has no body, and so no error code
			}
			t.Run(op+" "+name, func(t *testing.T) {
				store, srv := newStoreAndServer(t, dialect{})
				size := int64(twoParts)
				if op == "PutObject" {
					size = 3 << 20
				}
				srv.injectFaults(op, f, f)

				require.NoError(t, store.Put(t.Context(), "k", newZeroReader(size)))

				require.Len(t, srv.objects["site/a/k"].data, int(size))
			})
		}
	}
}

// Fault row 26: whatever happens to an upload, there is the whole object or none, and no parts are
// left.
func TestTornUploadLeavesNoObject(t *testing.T) {
	tests := []struct {
		name       string
		op         string
		fault      fault
		times      int
		kind       lifecycle.Kind // empty if Put succeeds
		checkFails bool           // Put cannot read back whether the object exists
	}{
		{
			name:  "refused",
			op:    "PutObject",
			fault: errorResponseFault(403, "AccessDenied"),
			times: 1,
			kind:  lifecycle.Denied,
		},
		{
			name:  "full",
			op:    "PutObject",
			fault: errorResponseFault(507, "XMinioStorageFull"),
			times: 1,
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "cut for ever",
			op:    "PutObject",
			fault: disconnectMidRequest,
			times: maxAttempts,
			kind:  lifecycle.Unavailable,
		},
		{name: "response lost", op: "PutObject", fault: dropResponse, times: 1},
		{name: "response lost for ever", op: "PutObject", fault: dropResponse, times: maxAttempts},
		{
			name:       "response lost, check fails",
			op:         "PutObject",
			fault:      dropResponse,
			times:      maxAttempts,
			kind:       lifecycle.Unknown,
			checkFails: true,
		},
		{
			name:  "no upload begun",
			op:    "CreateMultipartUpload",
			fault: errorResponseFault(403, "AccessDenied"),
			times: 1,
			kind:  lifecycle.Denied,
		},
		{
			name:  "part refused",
			op:    "UploadPart",
			fault: errorResponseFault(403, "AccessDenied"),
			times: 1,
			kind:  lifecycle.Denied,
		},
		{
			name:  "part damaged for ever",
			op:    "UploadPart",
			fault: errorResponseFault(400, "BadDigest"),
			times: 100,
			kind:  lifecycle.Unavailable,
		},
		{name: "part's response lost", op: "UploadPart", fault: dropResponse, times: 2},
		{
			name: "part dropped",
			op:   "UploadPart",
			fault: func(w http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
				_, _ = io.Copy(io.Discard, r.Body)
				w.Header().Set("ETag", `"x"`)
			},
			times: 1,
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "upload gone",
			op:    "CompleteMultipartUpload",
			fault: errorResponseFault(404, "NoSuchUpload"),
			times: 1,
			kind:  lifecycle.Unavailable,
		},
		{
			name:  "completion refused",
			op:    "CompleteMultipartUpload",
			fault: errorResponseFault(403, "AccessDenied"),
			times: 1,
			kind:  lifecycle.Denied,
		},
		{
			name: "completion fails after 200",
			op:   "CompleteMultipartUpload",
			fault: func(w http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
				_, _ = io.Copy(io.Discard, r.Body)
				_, _ = io.WriteString(w,
					"<Error><Code>InternalError</Code><Message>we were too hasty</Message></Error>")
			},
			times: 10,
			kind:  lifecycle.Unavailable,
		},
		{name: "completion's response lost", op: "CompleteMultipartUpload", fault: dropResponse, times: 1},
		{
			name:  "completion's response lost for ever",
			op:    "CompleteMultipartUpload",
			fault: dropResponse,
			times: maxAttempts,
		},
		{
			name:  "completion's response cut",
			op:    "CompleteMultipartUpload",
			fault: truncateResponse,
			times: maxAttempts,
		},
		{
			name:       "completion lost, check fails",
			op:         "CompleteMultipartUpload",
			fault:      dropResponse,
			times:      maxAttempts,
			kind:       lifecycle.Unknown,
			checkFails: true,
		},
		{
			name:  "another writer was faster",
			op:    "CompleteMultipartUpload",
			fault: errorResponseFault(409, "ConditionalRequestConflict"),
			times: 1,
			kind:  lifecycle.Conflict,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			store, srv := newStoreAndServer(t, dialect{})
			size := int64(twoParts)
			if tt.op == "PutObject" {
				size = 3 << 20
			}
			for range tt.times {
				srv.injectFaults(tt.op, func(w http.ResponseWriter, r *http.Request, effect func(http.ResponseWriter)) {
					if tt.checkFails { // from here on
						busy := errorResponseFault(503, "")
						srv.mu.Lock()
						srv.faults["HeadObject"] = []fault{busy, busy, busy, busy}
						srv.mu.Unlock()
					}
					tt.fault(w, r, effect)
				})
			}

			err := store.Put(t.Context(), "k", newZeroReader(size))

			objects, uploads := srv.countObjectsAndUploads()
			require.Zero(t, uploads)
			switch tt.kind {
			case "", lifecycle.Unknown:
				require.Equal(t, 1, objects)
				require.Len(t, srv.objects["site/a/k"].data, int(size))
			default:
				require.Zero(t, objects)
			}
			if tt.kind == "" {
				require.NoError(t, err)
				return
			}
			requireKind(t, tt.kind, err)
		})
	}
}

// A failure to abort an upload is reported, and the first error determines the kind.
func TestAbortFails(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	for range maxAttempts {
		srv.injectFaults("AbortMultipartUpload", errorResponseFault(503, "SlowDown"))
	}
	first := errors.New("first")

	err := store.Put(t.Context(), "k", io.MultiReader(newZeroReader(twoParts), errorReader{first}))

	requireKind(t, lifecycle.Internal, err)
	require.ErrorIs(t, err, first)
	require.ErrorContains(t, err, "an upload after a day, removes them")
}

// An object that another writer stores between the check and the Put is a conflict, and is kept.
func TestPutConflictsWithConcurrentWriter(t *testing.T) {
	for _, size := range []int64{100, twoParts} {
		t.Run(fmt.Sprintf("%d bytes", size), func(t *testing.T) {
			store, srv := newStoreAndServer(t, dialect{})
			theirs := callbackReader(func() {
				srv.mu.Lock()
				defer srv.mu.Unlock()
				srv.objects["site/a/k"] = storedObject{data: []byte("theirs"), marker: "theirs", modified: time.Now()}
			})

			requireKind(t, lifecycle.Conflict, store.Put(t.Context(), "k", io.MultiReader(newZeroReader(size), theirs)))

			require.Equal(t, "theirs", string(srv.objects["site/a/k"].data))
			_, uploads := srv.countObjectsAndUploads()
			require.Zero(t, uploads)
		})
	}
}

// Existing objects are never replaced, however the server handles If-None-Match, and the reader is
// not read.
func TestPrecondition(t *testing.T) {
	dialects := map[string]dialect{
		"honours": {}, "ignores": {ignoresPrecondition: true}, "refuses": {refusesPrecondition: true},
	}
	for name, d := range dialects {
		for _, size := range []int64{100, twoParts} {
			t.Run(fmt.Sprintf("server %s the header, %d bytes", name, size), func(t *testing.T) {
				store, srv := newStoreAndServer(t, d)
				require.NoError(t, store.Put(t.Context(), "k", newZeroReader(size)), name)

				read := false
				requireKind(t, lifecycle.Conflict, store.Put(t.Context(), "k", callbackReader(func() { read = true })))
				require.False(t, read)
				require.Len(t, srv.objects["site/a/k"].data, int(size))
			})
		}
	}
}

// With credentials that may only write, the server alone decides whether the key exists.
func TestWriteOnly(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	for range 10 {
		srv.injectFaults("HeadObject", errorResponseFault(403, ""))
	}

	require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")))
	requireKind(t, lifecycle.Conflict, store.Put(t.Context(), "k", strings.NewReader("x")))
}

func TestNoETag(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{noETag: true})

	requireKind(t, lifecycle.Unavailable, store.Put(t.Context(), "k", newZeroReader(twoParts)))

	objects, uploads := srv.countObjectsAndUploads()
	require.Zero(t, objects+uploads)
}

func TestTooLarge(t *testing.T) {
	srv := newFakeS3(t, dialect{})
	cfg := newTestConfig(t, srv)
	cfg.MaxObjectSize = 11 << 20
	store := newFastRetryStore(cfg)

	require.NoError(t, store.Put(t.Context(), "fits", newZeroReader(11<<20)))

	err := store.Put(t.Context(), "k", newZeroReader(11<<20+1))
	requireKind(t, lifecycle.Precondition, err)
	require.ErrorContains(t, err, "MaxObjectSize")
	objects, uploads := srv.countObjectsAndUploads()
	require.Equal(t, 1, objects)
	require.Zero(t, uploads)
}

// Put removes old uploads of killed processes.
func TestPutSweeps(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{skew: -time.Hour})
	ages := map[string]time.Duration{
		"left by a killed process": 25 * time.Hour, "under way": 23 * time.Hour,
	}
	for id, age := range ages {
		srv.uploads[id] = &pendingUpload{key: "site/a/k", began: time.Now().Add(srv.skew - age)}
	}

	for range 2 {
		require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")))
		require.NoError(t, store.Delete(t.Context(), "k"))
	}

	require.Len(t, srv.uploads, 1)
	require.Contains(t, srv.uploads, "under way")
	require.Equal(t, 1, srv.requestCount("ListMultipartUploads"), "only the first Put sweeps")

	store, srv = newStoreAndServer(t, dialect{})
	srv.injectFaults("ListMultipartUploads", errorResponseFault(403, "AccessDenied"))
	require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")), "Put needs no permission to sweep")
}

// A server without If-None-Match for multipart uploads still gets the header for the manifest.
func TestPreconditionOfUploadsOnly(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("CompleteMultipartUpload", errorResponseFault(501, "NotImplemented"))

	require.NoError(t, store.Put(t.Context(), "archive", newZeroReader(twoParts)))
	require.NoError(t, store.Put(t.Context(), "manifest", strings.NewReader("{}")))

	last := srv.seen[len(srv.seen)-1]
	require.Equal(t, http.MethodPut, last.Method)
	require.Equal(t, "*", last.Header.Get("If-None-Match"))
}

// A bucket in another region is reported before any data is read.
func TestWrongRegion(t *testing.T) {
	for code, status := range map[string]int{"AuthorizationHeaderMalformed": 400, "PermanentRedirect": 301} {
		t.Run(code, func(t *testing.T) {
			store, srv := newStoreAndServer(t, dialect{})
			for _, op := range []string{"GetPublicAccessBlock", "GetBucketPolicyStatus", "GetBucketAcl", "HeadObject"} {
				srv.injectFaults(op, errorResponseFault(status, code))
			}

			err := store.Put(t.Context(), "k", callbackReader(func() { t.Error("it was read") }))

			requireKind(t, lifecycle.Invalid, err)
			require.ErrorContains(t, err, code)
			require.ErrorContains(t, err, "correct Config.Region")
		})
	}
}

// A clock that is an hour off does not block access: the client learns the server's time from the
// first refusal.
func TestWrongClock(t *testing.T) {
	for _, skew := range []time.Duration{time.Hour, -time.Hour} {
		t.Run(skew.String(), func(t *testing.T) {
			store, srv := newStoreAndServer(t, dialect{skew: skew})
			strict := func(w http.ResponseWriter, r *http.Request, effect func(http.ResponseWriter)) {
				signed, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
				isInTime := err == nil && time.Until(signed.Add(-skew)).Abs() <= 15*time.Minute
				if !isInTime {
					errorResponseFault(403, "RequestTimeTooSkewed")(w, r, effect)
					return
				}
				effect(w)
			}
			for _, op := range []string{
				"GetPublicAccessBlock", "GetBucketPolicyStatus", "GetBucketAcl", "HeadObject", "PutObject", "GetObject",
			} {
				srv.injectFaults(op, strict, strict, strict, strict)
			}

			require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")))
			body, err := newFastRetryStore(newTestConfig(t, srv)).Get(t.Context(), "k")
			require.NoError(t, err)
			require.NoError(t, body.Close())
			require.Equal(t, 2, srv.requestCount("GetObject"), "one refusal, and one retry with the server's time")
		})
	}
}

// Put waits for a server that needs minutes to assemble the parts of a large object.
func TestSlowCompletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := &fakeS3{
			objects: map[string]storedObject{}, uploads: map[string]*pendingUpload{}, faults: map[string][]fault{},
		}
		srv.injectFaults("CompleteMultipartUpload",
			func(w http.ResponseWriter, r *http.Request, effect func(http.ResponseWriter)) {
				select {
				case <-time.After(9 * time.Minute):
					effect(w)
				case <-r.Context().Done():
				}
			})
		store := newStoreWithTransport(func(r *http.Request) (*http.Response, error) {
			if r.Body == nil {
				r.Body = http.NoBody
			}
			w := httptest.NewRecorder()
			srv.ServeHTTP(w, r)
			return w.Result(), r.Context().Err()
		})

		require.NoError(t, store.Put(t.Context(), "k", newZeroReader(9<<20)))

		require.Equal(t, 1, srv.requestCount("CompleteMultipartUpload"))
		require.Len(t, srv.objects["k"].data, 9<<20)
	})
}

// For a body that arrived short, MinIO returns IncompleteBody, and Backblaze B2 InvalidRequest
// (wal-g, issue 1741).
func TestPartThatArrivedShortIsSentAgain(t *testing.T) {
	for op, size := range map[string]int64{"UploadPart": twoParts, "PutObject": 1000} {
		for _, code := range []string{"IncompleteBody", "InvalidRequest"} {
			t.Run(op+" "+code, func(t *testing.T) {
				store, srv := newStoreAndServer(t, dialect{})
				srv.injectFaults(op, errorResponseFault(400, code))

				require.NoError(t, store.Put(t.Context(), "k", newZeroReader(size)))

				require.Len(t, srv.objects["site/a/k"].data, int(size))
			})
		}
	}
}
