package s3store_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/internal/s3client"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// canary is the secret key. It must not appear in any error.
const canary = "canary-of-the-secret-key"

// rotatingCredentials return the access key "old" until rotated is set, and then "new".
type rotatingCredentials struct {
	rotated atomic.Bool
	lookups atomic.Int32
}

func (rc *rotatingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	rc.lookups.Add(1)
	if name != "s3" {
		return lifecycle.Credential{}, lifecycle.NotFound.Errorf("no %s", name)
	}
	c := lifecycle.Credential{Username: "old", Password: lifecycle.NewSecret(canary)}
	if rc.rotated.Load() {
		c.Username = "new"
	}
	return c, nil
}

func newTestConfig(t *testing.T, srv *fakeS3) s3store.Config {
	t.Helper()
	transport := &http.Transport{MaxIdleConnsPerHost: 8}
	t.Cleanup(transport.CloseIdleConnections)
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	if srv.TLS != nil {
		transport.TLSClientConfig = &tls.Config{
			RootCAs: srv.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs,
		}
	}

	return s3store.Config{
		Endpoint: srv.URL, Bucket: bucket, Prefix: "site/a", PathStyle: true, PlainHTTP: srv.TLS == nil,
		Credentials: &rotatingCredentials{}, HTTP: &http.Client{Transport: transport}, PartSize: 5 << 20,
	}
}

func newFastRetryStore(cfg s3store.Config) *s3store.Store {
	s := s3store.New(cfg)
	s3store.SetMaxBackoff(s, time.Millisecond)
	return s
}

func newStoreAndServer(t *testing.T, d dialect) (*s3store.Store, *fakeS3) {
	t.Helper()
	srv := newFakeS3(t, d)
	return newFastRetryStore(newTestConfig(t, srv)), srv
}

// requireKind checks the kind of an error, and that it does not leak the secret key.
func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	errtest.RequireKind(t, kind, err)
	require.NotContains(t, err.Error(), canary)
}

// newZeroReader returns n zero bytes as a stream of unknown length.
func newZeroReader(n int64) io.Reader { return io.LimitReader(zeroReader{}, n) }

type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// newUnprefixedStore returns a store without a prefix, so that keys of the maximum length fit.
func newUnprefixedStore(t *testing.T, srv *fakeS3) *s3store.Store {
	t.Helper()
	cfg := newTestConfig(t, srv)
	cfg.Prefix = ""
	return newFastRetryStore(cfg)
}

func TestConformance(t *testing.T) {
	srv := newFakeS3(t, dialect{})

	backuptest.Run(t.Context(), t, newUnprefixedStore(t, srv),
		backuptest.Config{ListedObjects: 1100, LargeObjectBytes: 11 << 20, PartSize: 5 << 20})

	objects, uploads := srv.countObjectsAndUploads()
	require.Zero(t, objects)
	require.Zero(t, uploads)
}

func TestConformanceOfDialects(t *testing.T) {
	tests := map[string]dialect{
		"small pages":                    {page: 7},
		"encrypted":                      {oddETag: true},
		"bucket settings are unreadable": {policy: "unknown", acl: "denied", block: "unknown"},
		"takes anything":                 {ignoresMD5: true, acceptsChecksums: true},
	}
	for name, d := range tests {
		t.Run(name, func(t *testing.T) {
			backuptest.Run(t.Context(), t, newUnprefixedStore(t, newFakeS3(t, d)),
				backuptest.Config{LargeObjectBytes: 6 << 20, PartSize: 64 << 10})
		})
	}

	t.Run("TLS", func(t *testing.T) {
		backuptest.Run(t.Context(), t, newUnprefixedStore(t, newFakeS3(t, dialect{usesTLS: true})),
			backuptest.Config{LargeObjectBytes: 6 << 20, PartSize: 64 << 10})
	})
}

func TestStoreWorksBehindAProxyThatChangesAcceptEncoding(t *testing.T) {
	srv := newFakeS3(t, dialect{rewritesAcceptEncoding: true})
	srv.injectFaults("PutObject", errorResponseFault(503, "SlowDown")) // a retry is signed again

	backuptest.Run(t.Context(), t, newUnprefixedStore(t, srv),
		backuptest.Config{LargeObjectBytes: 6 << 20, PartSize: 64 << 10})

	srv.mu.Lock()
	defer srv.mu.Unlock()
	for i, r := range srv.seen {
		require.NotContains(t, r.Header.Get("Authorization"), "accept-encoding", srv.ops[i])
		require.Equal(t, "identity", r.Header.Get("Accept-Encoding"),
			"%s: without the header, net/http would decompress an object that is stored with gzip", srv.ops[i])
	}
}

// Fault row 27: some servers reject the checksums of newer clients, so none are sent. Every body
// still has a digest: the signed SHA-256 over HTTP, and Content-MD5 over TLS.
func TestUploadsHaveDigestsButNoTrailers(t *testing.T) {
	tests := map[string]struct {
		usesTLS             bool
		wantSHA256, wantMD5 string // patterns for the headers
	}{
		"http":  {wantSHA256: `^[0-9a-f]{64}$`, wantMD5: `^$`},
		"https": {usesTLS: true, wantSHA256: `^UNSIGNED-PAYLOAD$`, wantMD5: `.+`},
	}
	for scheme, tt := range tests {
		t.Run(scheme, func(t *testing.T) {
			srv := newFakeS3(t, dialect{usesTLS: tt.usesTLS})
			cfg := newTestConfig(t, srv)
			cfg.Owner = "123456789012"
			store := newFastRetryStore(cfg)

			require.NoError(t, store.Put(t.Context(), "whole", strings.NewReader("x")))
			require.NoError(t, store.Put(t.Context(), "parts", newZeroReader(11<<20)))

			bodies := 0
			for _, r := range srv.seen {
				require.Empty(t, r.TransferEncoding, r.URL)
				require.NotContains(t, r.Header.Get("X-Amz-Content-Sha256"), "TRAILER")
				require.NotContains(t, r.Header.Get("X-Amz-Content-Sha256"), "STREAMING")
				require.Equal(t, cfg.Owner, r.Header.Get("X-Amz-Expected-Bucket-Owner"))
				if r.Method == http.MethodPut {
					bodies++
					require.Regexp(t, tt.wantSHA256, r.Header.Get("X-Amz-Content-Sha256"))
					require.Regexp(t, tt.wantMD5, r.Header.Get("Content-Md5"))
				}
			}
			require.Equal(t, 5, bodies, "a probe, an object, and three parts")
		})
	}
}

func TestBadConfig(t *testing.T) {
	good := s3store.Config{Endpoint: "https://rgw.test", Bucket: bucket, Credentials: &rotatingCredentials{}}
	// The keys are parts of the expected errors.
	tests := map[string]func(*s3store.Config){
		"Bucket":                func(c *s3store.Config) { c.Bucket = "" },
		"name of a bucket":      func(c *s3store.Config) { c.Bucket = "a/b" },
		"Prefix":                func(c *s3store.Config) { c.Prefix = "a//b" },
		"either Credentials":    func(c *s3store.Config) { c.Credentials = nil },
		"or WebIdentity":        func(c *s3store.Config) { c.WebIdentity = &s3store.WebIdentity{} },
		"missing Tokens":        func(c *s3store.Config) { c.Credentials, c.WebIdentity = nil, &s3store.WebIdentity{} },
		"PartSize":              func(c *s3store.Config) { c.PartSize = 1 << 20 },
		"Concurrency":           func(c *s3store.Config) { c.Concurrency = -1 },
		"MaxObjectSize":         func(c *s3store.Config) { c.MaxObjectSize = 1 << 50 },
		"Timeout":               func(c *s3store.Config) { c.Timeout = -1 },
		"accept it with PlainH": func(c *s3store.Config) { c.Endpoint = "http://rgw.test" },
		"of the form https":     func(c *s3store.Config) { c.Endpoint = "https://user:" + canary + "@rgw.test" },
		"Endpoint is not":       func(c *s3store.Config) { c.Endpoint = "rgw.test" },
		"WebIdentity.Endpoint": func(c *s3store.Config) {
			c.Credentials, c.WebIdentity = nil, &s3store.WebIdentity{
				Tokens: &staleTokenSource{}, RoleARN: "r", Endpoint: "ftp://x",
			}
		},
	}
	for want, change := range tests {
		t.Run(want, func(t *testing.T) {
			cfg := good
			change(&cfg)
			store := s3store.New(cfg)

			_, err := store.Get(t.Context(), "k")
			requireKind(t, lifecycle.Invalid, err)
			require.ErrorContains(t, err, want)
			_, err = store.List(t.Context(), "")
			requireKind(t, lifecycle.Invalid, err)
			requireKind(t, lifecycle.Invalid, store.Put(t.Context(), "k", strings.NewReader("")))
			requireKind(t, lifecycle.Invalid, store.Delete(t.Context(), "k"))
		})
	}

	t.Run("prefix and key are too long together", func(t *testing.T) {
		cfg := good
		cfg.Prefix = strings.Repeat("p/", 100) + "p"
		requireKind(t, lifecycle.Invalid,
			s3store.New(cfg).Put(t.Context(), strings.Repeat("k/", 450)+"k", strings.NewReader("")))
	})
}

func TestErrorKinds(t *testing.T) {
	tests := []struct {
		status int
		code   string
		kind   lifecycle.Kind
		tries  int
	}{
		{404, "NoSuchKey", lifecycle.NotFound, 1},
		{404, "NoSuchBucket", lifecycle.Invalid, 1},
		{403, "AccessDenied", lifecycle.Denied, 1},
		{403, "Whatever", lifecycle.Denied, 1},
		{401, "", lifecycle.Unauthenticated, 1},
		{403, "InvalidAccessKeyId", lifecycle.Unauthenticated, 1},
		{403, "SignatureDoesNotMatch", lifecycle.Unauthenticated, 1},
		{404, "XAdminUserNotFound", lifecycle.Unauthenticated, 1},
		{400, "ExpiredToken", lifecycle.Unauthenticated, 1},
		{403, "QuotaExceeded", lifecycle.Unavailable, 1},
		{507, "XMinioStorageFull", lifecycle.Unavailable, 1},
		{409, "OperationAborted", lifecycle.Conflict, 1},
		{301, "PermanentRedirect", lifecycle.Invalid, 1},
		{400, "AuthorizationHeaderMalformed", lifecycle.Invalid, 1},
		{400, "Whatever", lifecycle.Invalid, 1},
		{405, "MethodNotAllowed", lifecycle.Invalid, 1},
		{501, "NotImplemented", lifecycle.Invalid, 1},
		{429, "", lifecycle.Unavailable, maxAttempts},
		{500, "InternalError", lifecycle.Unavailable, maxAttempts},
		{503, "SlowDown", lifecycle.Unavailable, maxAttempts},
		{503, "", lifecycle.Unavailable, maxAttempts},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.status, " ", tt.code), func(t *testing.T) {
			store, srv := newStoreAndServer(t, dialect{})
			for range 10 {
				srv.injectFaults("GetObject", errorResponseFault(tt.status, tt.code))
			}

			_, err := store.Get(t.Context(), "k")

			requireKind(t, tt.kind, err)
			require.Equal(t, tt.tries, srv.requestCount("GetObject"))
			var serverErr *s3client.ServerError
			require.ErrorAs(t, err, &serverErr)
			require.Equal(t, s3client.ServerError{
				Status: tt.status, Code: serverErr.Code, Message: "words of the server", RequestID: "REQ1",
			}, *serverErr)
			if tt.code != "" {
				require.Equal(t, tt.code, serverErr.Code)
			}
		})
	}
}

func TestUnreachable(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.Close()

	_, err := store.Get(t.Context(), "k")

	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "connection refused")
	require.NotContains(t, err.Error(), "/k", "no URL")
}

func TestForeignCertificate(t *testing.T) {
	srv := newFakeS3(t, dialect{usesTLS: true})
	cfg := newTestConfig(t, srv)
	cfg.HTTP = &http.Client{Transport: &http.Transport{}}

	_, err := newFastRetryStore(cfg).Get(t.Context(), "k")

	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "CA bundle")
	require.Empty(t, srv.ops)
}

// roundTripFunc is a transport without sockets.
type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// stallingBody is a body that yields some bytes, and then nothing until the request has ended.
type stallingBody struct {
	io.Reader
	ctx context.Context
}

func (s stallingBody) Read(p []byte) (int, error) {
	n, err := s.Reader.Read(p)
	if err == io.EOF {
		<-s.ctx.Done()
		err = s.ctx.Err()
	}
	return n, err
}

func newStoreWithTransport(f roundTripFunc) *s3store.Store {
	return s3store.New(s3store.Config{
		Endpoint: "https://rgw.test", Bucket: bucket, PathStyle: true, Credentials: &rotatingCredentials{},
		HTTP: &http.Client{Transport: f, Timeout: time.Second}, PartSize: 5 << 20,
	})
}

// I11: a request to a server that never responds times out.
func TestStalledServerTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tries := 0
		began := time.Now()
		store := newStoreWithTransport(func(r *http.Request) (*http.Response, error) {
			tries++
			<-r.Context().Done()
			return nil, r.Context().Err()
		})

		_, err := store.Get(t.Context(), "k")

		requireKind(t, lifecycle.Unavailable, err)
		require.ErrorContains(t, err, "rgw.test made no progress for 1m0s")
		require.Equal(t, maxAttempts, tries)
		require.InDelta(t, maxAttempts*time.Minute, time.Since(began), float64(16*time.Second), "plus the backoff")
	})
}

func TestStalledBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStoreWithTransport(func(r *http.Request) (*http.Response, error) {
			return &http.Response{
				StatusCode: http.StatusOK, ContentLength: 1000,
				Body: io.NopCloser(stallingBody{strings.NewReader("half"), r.Context()}),
			}, nil
		})
		body, err := store.Get(t.Context(), "k")
		require.NoError(t, err)

		got, err := io.ReadAll(body)

		requireKind(t, lifecycle.Unavailable, err)
		require.ErrorContains(t, err, "k was cut off: rgw.test made no progress for 1m0s")
		require.Equal(t, "half", string(got))
		require.NoError(t, body.Close())
	})
}

// A slow reader does not count as a stall, however long it takes in total.
func TestSlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStoreWithTransport(func(*http.Request) (*http.Response, error) {
			return &http.Response{
				StatusCode: http.StatusOK, ContentLength: 10, Body: io.NopCloser(strings.NewReader("0123456789")),
			}, nil
		})
		body, err := store.Get(t.Context(), "k")
		require.NoError(t, err)
		defer body.Close()

		for range 10 {
			time.Sleep(time.Hour) // a caller that reads slowly is not a stalled server
			_, err := io.ReadFull(body, make([]byte, 1))
			require.NoError(t, err)
		}
	})
}

func TestGetCutOff(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	require.NoError(t, store.Put(t.Context(), "k", newZeroReader(1<<20)))
	srv.injectFaults("GetObject", truncateResponse)
	body, err := store.Get(t.Context(), "k")
	require.NoError(t, err)

	n, err := io.Copy(io.Discard, body)
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	require.EqualValues(t, 1<<19, n)
	require.NoError(t, body.Close())

	ctx, cancel := context.WithCancel(t.Context())
	body, err = store.Get(ctx, "k")
	require.NoError(t, err)
	cancel()
	_, err = io.Copy(io.Discard, body)
	requireKind(t, lifecycle.Canceled, err)
	require.NoError(t, body.Close())
}

func TestListCutOff(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("")))
	srv.injectFaults("ListObjectsV2", truncateResponse, disconnectMidRequest)

	objects, err := store.List(t.Context(), "")
	require.NoError(t, err)
	require.Len(t, objects, 1)

	for range 3 { // a page that names itself as the next one
		srv.injectFaults("ListObjectsV2", func(w http.ResponseWriter, _ *http.Request, _ func(http.ResponseWriter)) {
			_, _ = io.WriteString(w, "<ListBucketResult><IsTruncated>true</IsTruncated>"+
				"<NextContinuationToken>x</NextContinuationToken></ListBucketResult>")
		})
	}
	_, err = store.List(t.Context(), "")
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "does not end")
}

// Objects of other programs in the bucket are ignored.
func TestForeignObjects(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.objects["site/ab"] = storedObject{}
	srv.objects["other"] = storedObject{}
	srv.objects["site/a/odd name + %"] = storedObject{}
	srv.objects["site/a/dir/"] = storedObject{}
	require.NoError(t, store.Put(t.Context(), "mine", strings.NewReader("x")))

	objects, err := store.List(t.Context(), "")

	require.NoError(t, err)
	require.Len(t, objects, 1)
	require.Equal(t, "mine", objects[0].Key)
	require.Contains(t, srv.objects, "site/a/mine")
}

func TestCredentialsRotate(t *testing.T) {
	srv := newFakeS3(t, dialect{})
	cfg := newTestConfig(t, srv)
	credentials := &rotatingCredentials{}
	cfg.Credentials = credentials
	store := newFastRetryStore(cfg)

	require.NoError(t, store.Put(t.Context(), "a", newZeroReader(11<<20)))
	require.EqualValues(t, 1, credentials.lookups.Load(), "the credentials are cached")

	srv.known = func(id string) bool { return id == "new" }
	requireKind(t, lifecycle.Unauthenticated, store.Put(t.Context(), "b", strings.NewReader("x")))
	require.EqualValues(t, 2, credentials.lookups.Load())

	credentials.rotated.Store(true)
	_, err := store.List(t.Context(), "")
	require.NoError(t, err)
	require.EqualValues(t, 3, credentials.lookups.Load())
	require.NoError(t, store.Put(t.Context(), "c", newZeroReader(11<<20)))
	require.EqualValues(t, 3, credentials.lookups.Load())
}

// Credentials can rotate in the middle of a multipart upload.
func TestCredentialsRotateInUpload(t *testing.T) {
	srv := newFakeS3(t, dialect{})
	cfg := newTestConfig(t, srv)
	credentials := &rotatingCredentials{}
	cfg.Credentials = credentials
	store := newFastRetryStore(cfg)
	srv.known = func(id string) bool {
		if credentials.rotated.Load() {
			return id == "new"
		}
		return id == "old"
	}
	rotate := callbackReader(func() { credentials.rotated.Store(true) })
	r := io.MultiReader(newZeroReader(12<<20), rotate, newZeroReader(15<<20))

	require.NoError(t, store.Put(t.Context(), "a", r))

	require.EqualValues(t, 2, credentials.lookups.Load())
}

// callbackReader is called when it is read.
type callbackReader func()

func (r callbackReader) Read([]byte) (int, error) { r(); return 0, io.EOF }

func TestNoCredentials(t *testing.T) {
	srv := newFakeS3(t, dialect{})
	cfg := newTestConfig(t, srv)
	tests := map[lifecycle.Kind]lifecycle.Credentials{
		lifecycle.Denied: credentialsFunc(func() (lifecycle.Credential, error) {
			return lifecycle.Credential{}, lifecycle.Denied
		}),
		lifecycle.Unauthenticated: credentialsFunc(func() (lifecycle.Credential, error) {
			return lifecycle.Credential{}, nil
		}),
	}
	for kind, c := range tests {
		t.Run(string(kind), func(t *testing.T) {
			cfg.Credentials = c

			_, err := newFastRetryStore(cfg).Get(t.Context(), "k")
			requireKind(t, kind, err)
			require.ErrorContains(t, err, `credentials "s3"`)
		})
	}

	require.Empty(t, srv.ops)
}

type credentialsFunc func() (lifecycle.Credential, error)

func (c credentialsFunc) Credential(context.Context, string) (lifecycle.Credential, error) {
	return c()
}

// staleTokenSource returns a token that is refused, until a fresh one is requested.
type staleTokenSource struct{ fresh atomic.Int32 }

func (tk *staleTokenSource) Token(_ context.Context, fresh bool) (lifecycle.Secret, error) {
	if fresh {
		tk.fresh.Add(1)
		return lifecycle.NewSecret("fresh." + canary), nil
	}
	return lifecycle.NewSecret("stale." + canary), nil
}

func TestWebIdentity(t *testing.T) {
	srv := newFakeS3(t, dialect{rewritesAcceptEncoding: true})
	srv.known = func(id string) bool { return id == "ASIA" }
	sts := func(w http.ResponseWriter, r *http.Request, _ func(http.ResponseWriter)) {
		require.NoError(t, r.ParseForm())
		require.Equal(t, "AssumeRoleWithWebIdentity", r.Form.Get("Action"))
		require.Equal(t, "arn:aws:iam:::role/backup", r.Form.Get("RoleArn"))
		require.Empty(t, r.Header.Get("Authorization"))
		if r.Form.Get("WebIdentityToken") != "fresh."+canary {
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message>bad token "+
				r.Form.Get("WebIdentityToken")+"</Message></Error></ErrorResponse>")
			return
		}

		expiration := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
		_, _ = io.WriteString(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>`+
			`<AccessKeyId>ASIA</AccessKeyId><SecretAccessKey>k</SecretAccessKey>`+
			`<SessionToken>session-token</SessionToken><Expiration>`+expiration+`</Expiration>`+
			`</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
	}

	srv.injectFaults("AssumeRole", sts, sts)
	cfg := newTestConfig(t, srv)
	tokens := &staleTokenSource{}
	cfg.Credentials, cfg.WebIdentity = nil, &s3store.WebIdentity{Tokens: tokens, RoleARN: "arn:aws:iam:::role/backup"}
	store := newFastRetryStore(cfg)

	require.NoError(t, store.Put(t.Context(), "k", strings.NewReader("x")))
	require.Equal(t, 2, srv.requestCount("AssumeRole"), "a stale token, a fresh one, and then never again")
	require.EqualValues(t, 1, tokens.fresh.Load())
	require.Equal(t, "session-token", srv.seen[len(srv.seen)-1].Header.Get("X-Amz-Security-Token"))

	srv.injectFaults("AssumeRole", sts, errorResponseFault(403, "AccessDenied"))
	_, err := newFastRetryStore(cfg).Get(t.Context(), "k")
	requireKind(t, lifecycle.Denied, err)
	require.ErrorContains(t, err, "the role arn:aws:iam:::role/backup")
}

// I13: a secret that the server echoes does not appear in errors.
func TestSecretsStaySecret(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("GetObject", func(w http.ResponseWriter, _ *http.Request, _ func(http.ResponseWriter)) {
		w.WriteHeader(http.StatusForbidden)
		message := canary + "\n" + strings.Repeat("long ", 100)
		_, _ = io.WriteString(w, "<Error><Code>AccessDenied</Code><Message>"+message+"</Message></Error>")
	})

	_, err := store.Get(t.Context(), "k")

	requireKind(t, lifecycle.Denied, err)
	require.ErrorContains(t, err, "[redacted] long")
	require.Less(t, len(err.Error()), 600)
}

func TestPublicBucketIsRefused(t *testing.T) {
	tests := []struct {
		name   string
		server dialect
		kind   lifecycle.Kind // empty if Put succeeds
	}{
		{name: "private", server: dialect{}},
		{name: "by policy", server: dialect{policy: "public", unsignedStatus: 200}, kind: lifecycle.Precondition},
		{
			name:   "by a hidden policy",
			server: dialect{policy: "denied", acl: "denied", block: "denied", unsignedStatus: 200},
			kind:   lifecycle.Precondition,
		},
		{
			name:   "by policy, of a tenant",
			server: dialect{policy: "public", unsignedStatus: 404},
			kind:   lifecycle.Precondition,
		},
		{name: "private, of a tenant", server: dialect{policy: "private", unsignedStatus: 404}},
		{name: "the unsigned read fails", server: dialect{unsignedStatus: 503}, kind: lifecycle.Unavailable},
		{name: "by ACL", server: dialect{acl: "public"}, kind: lifecycle.Precondition},
		{
			name:   "by ACL, the rest is hidden",
			server: dialect{policy: "denied", acl: "public", block: "unknown"},
			kind:   lifecycle.Precondition,
		},
		{name: "blocked", server: dialect{policy: "public", acl: "public", block: "all"}},
		{name: "private policy", server: dialect{policy: "private"}},
		{name: "denied", server: dialect{policy: "denied", acl: "denied", block: "denied"}},
		{name: "unknown", server: dialect{policy: "unknown", acl: "unknown", block: "unknown"}},
		{name: "failing", server: dialect{acl: "failing"}, kind: lifecycle.Unavailable},
		{
			name:   "failing, of a tenant",
			server: dialect{policy: "failing", unsignedStatus: 404},
			kind:   lifecycle.Unavailable,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			store, srv := newStoreAndServer(t, tt.server)

			for range 3 {
				err := store.Put(t.Context(), "k", strings.NewReader("secret"))
				if tt.kind == "" {
					require.NoError(t, err)
					require.NoError(t, store.Delete(t.Context(), "k"))
					continue
				}
				requireKind(t, tt.kind, err)
				require.Zero(t, srv.requestCount("PutObject"))
			}

			if tt.kind == "" {
				require.Equal(t, 1, srv.requestCount("GetPublicAccessBlock"), "only the first Put checks the bucket")
			}
			objects, _ := srv.countObjectsAndUploads()
			require.Zero(t, objects, "no probe is left")
			_, err := store.Get(t.Context(), "k")
			require.ErrorIs(t, err, lifecycle.NotFound, "reading from a public bucket is not refused")
		})
	}
}

// The responses are those of Ceph RGW 16.2.15. TestRGW in internal/test/itest tests the real
// server.
func TestWhoCanReadABucketOfRGW(t *testing.T) {
	tests := map[string]struct {
		server dialect
		kind   lifecycle.Kind // empty if Put succeeds
	}{
		"one user, called public": {server: dialect{policy: "public"}},
		"everybody": {
			server: dialect{policy: "public", unsignedStatus: 200},
			kind:   lifecycle.Precondition,
		},
		"everybody, despite the block": {
			server: dialect{policy: "public", block: "all", unsignedStatus: 200}, kind: lifecycle.Precondition,
		},
		"everybody, in that directory": {
			server: dialect{policy: "public", unsignedStatus: 200, publicPrefix: "site/a/a/"},
			kind:   lifecycle.Precondition,
		},
		"everybody, in another directory": {
			server: dialect{policy: "public", unsignedStatus: 200, publicPrefix: "images/"},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			store, _ := newStoreAndServer(t, tt.server)
			_ = backup.CheckStoreRoundTrip(t.Context(), store) // its result must not count for other directories

			err := store.Put(t.Context(), "a/b", strings.NewReader("secret"))
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestProbeThatCannotBeDeletedIsNotListed(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("DeleteProbe", errorResponseFault(403, "AccessDenied"))

	require.NoError(t, store.Put(t.Context(), "a/b", strings.NewReader("secret")))
	objects, _ := srv.countObjectsAndUploads()
	require.Equal(t, 2, objects)

	listed, err := store.List(t.Context(), "")
	require.NoError(t, err)
	require.Len(t, listed, 1)
}

func TestSweep(t *testing.T) {
	for prefix, mine := range map[string]string{"site/a": "site/a/", "": "ncn-backups/"} {
		t.Run("under "+mine, func(t *testing.T) {
			srv := newFakeS3(t, dialect{page: 3, skew: -time.Hour})
			cfg := newTestConfig(t, srv)
			cfg.Prefix = prefix
			store := newFastRetryStore(cfg)
			now := time.Now().Add(srv.skew)
			for i := range 10 {
				id := string(rune('a' + i))
				srv.uploads["old-"+id] = &pendingUpload{key: mine + "k" + id, began: now.Add(-25 * time.Hour)}
				srv.uploads["young-"+id] = &pendingUpload{key: mine + "k" + id, began: now.Add(-23 * time.Hour)}
				srv.uploads["other-"+id] = &pendingUpload{key: "other/k" + id, began: now.Add(-25 * time.Hour)}
				srv.uploads["near-"+id] = &pendingUpload{
					key: strings.TrimSuffix(mine, "/") + "x/k" + id, began: now.Add(-25 * time.Hour),
				}
			}

			n, err := s3store.AbortStaleUploads(store, t.Context(), 24*time.Hour)
			require.NoError(t, err)
			require.Equal(t, 10, n)
			require.Len(t, srv.uploads, 30)
			for id := range srv.uploads {
				require.NotContains(t, id, "old")
			}

			srv.injectFaults("AbortMultipartUpload", errorResponseFault(403, "AccessDenied"))
			n, err = s3store.AbortStaleUploads(store, t.Context(), time.Hour)
			requireKind(t, lifecycle.Denied, err)
			require.Equal(t, 9, n, "one failure does not stop the sweep")
		})
	}
}

func TestDelete(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("DeleteObject", errorResponseFault(404, "NoSuchKey"))
	require.NoError(t, store.Delete(t.Context(), "k"))

	srv.injectFaults("DeleteObject", errorResponseFault(404, "NoSuchBucket"))
	requireKind(t, lifecycle.Invalid, store.Delete(t.Context(), "k"))

	srv.injectFaults("DeleteObject", dropResponse, disconnectMidRequest)
	require.NoError(t, store.Delete(t.Context(), "k"))

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	requireKind(t, lifecycle.Canceled, store.Delete(ctx, "k"))
	require.ErrorIs(t, store.Delete(ctx, "k"), context.Canceled)
}
