package s3store_test

import (
	"context"
	"crypto/tls"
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
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const canary = "canary-of-the-secret-key"

// rotatingCredentials change with each lookup, once rotated is set.
type rotatingCredentials struct {
	rotated atomic.Bool
	asked   atomic.Int32
}

func (rc *rotatingCredentials) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	rc.asked.Add(1)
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
	srv := newFakeS3(t, d, false)
	return newFastRetryStore(newTestConfig(t, srv)), srv
}

func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, string(kind), string(lifecycle.KindOf(err)), "%v", err)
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
	srv := newFakeS3(t, dialect{}, false)
	backuptest.Run(t.Context(), t, newUnprefixedStore(t, srv),
		backuptest.Config{ListedObjects: 1100, LargeObjectBytes: 11 << 20, PartSize: 5 << 20})
	objects, uploads := srv.countObjectsAndUploads()
	require.Zero(t, objects)
	require.Zero(t, uploads)
}

func TestConformanceOfDialects(t *testing.T) {
	for name, d := range map[string]dialect{
		"small pages":     {page: 7},
		"encrypted":       {oddETag: true},
		"nothing is seen": {policy: "unknown", acl: "denied", block: "unknown"},
		"takes anything":  {ignoresMD5: true, acceptsChecksums: true},
	} {
		t.Run(name, func(t *testing.T) {
			backuptest.Run(t.Context(), t, newUnprefixedStore(t, newFakeS3(t, d, false)),
				backuptest.Config{LargeObjectBytes: 6 << 20, PartSize: 64 << 10})
		})
	}
	t.Run("TLS", func(t *testing.T) {
		backuptest.Run(t.Context(), t, newUnprefixedStore(t, newFakeS3(t, dialect{}, true)),
			backuptest.Config{LargeObjectBytes: 6 << 20, PartSize: 64 << 10})
	})
}

func TestStoreWorksBehindAProxyThatChangesAcceptEncoding(t *testing.T) {
	srv := newFakeS3(t, dialect{rewritesAcceptEncoding: true}, false)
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

// Fault row 27: a server that rejects the checksums of newer clients gets none, in whole objects
// and in parts, in the clear and over TLS; every body has a digest, one that was signed or one that
// all servers know.
func TestRow27NoTrailers(t *testing.T) {
	for _, secure := range []bool{false, true} {
		srv := newFakeS3(t, dialect{}, secure)
		cfg := newTestConfig(t, srv)
		cfg.Owner = "123456789012"
		s := newFastRetryStore(cfg)
		require.NoError(t, s.Put(t.Context(), "whole", strings.NewReader("x")))
		require.NoError(t, s.Put(t.Context(), "parts", newZeroReader(11<<20)))
		bodies := 0
		for _, r := range srv.seen {
			require.Empty(t, r.TransferEncoding, r.URL)
			require.NotContains(t, r.Header.Get("X-Amz-Content-Sha256"), "TRAILER")
			require.NotContains(t, r.Header.Get("X-Amz-Content-Sha256"), "STREAMING")
			require.Equal(t, cfg.Owner, r.Header.Get("X-Amz-Expected-Bucket-Owner"))
			if r.Method == http.MethodPut {
				bodies++
				require.Equal(t, secure, r.Header.Get("X-Amz-Content-Sha256") == "UNSIGNED-PAYLOAD")
				require.Equal(t, secure, r.Header.Get("Content-Md5") != "")
			}
		}
		require.Equal(t, 5, bodies, "a probe, an object, and three parts")
	}
}

func TestBadConfig(t *testing.T) {
	good := s3store.Config{Endpoint: "https://rgw.test", Bucket: bucket, Credentials: &rotatingCredentials{}}
	for want, change := range map[string]func(*s3store.Config){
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
	} {
		cfg := good
		change(&cfg)
		s := s3store.New(cfg)
		_, err := s.Get(t.Context(), "k")
		requireKind(t, lifecycle.Invalid, err)
		require.ErrorContains(t, err, want)
		_, err = s.List(t.Context(), "")
		requireKind(t, lifecycle.Invalid, err)
		requireKind(t, lifecycle.Invalid, s.Put(t.Context(), "k", strings.NewReader("")))
		requireKind(t, lifecycle.Invalid, s.Delete(t.Context(), "k"))
	}
	cfg := good
	cfg.Prefix = strings.Repeat("p/", 100) + "p"
	requireKind(t, lifecycle.Invalid,
		s3store.New(cfg).Put(t.Context(), strings.Repeat("k/", 450)+"k", strings.NewReader("")))
}

func TestErrorKinds(t *testing.T) {
	for _, tt := range []struct {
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
		{429, "", lifecycle.Unavailable, 4},
		{500, "InternalError", lifecycle.Unavailable, 4},
		{503, "SlowDown", lifecycle.Unavailable, 4},
		{503, "", lifecycle.Unavailable, 4},
	} {
		s, srv := newStoreAndServer(t, dialect{})
		for range 10 {
			srv.injectFaults("GetObject", errorResponseFault(tt.status, tt.code))
		}
		_, err := s.Get(t.Context(), "k")
		requireKind(t, tt.kind, err)
		require.Equal(t, tt.tries, srv.requestCount("GetObject"), "%d %s", tt.status, tt.code)
		var said *s3client.ServerError
		require.ErrorAs(t, err, &said)
		require.Equal(t, s3client.ServerError{
			Status: tt.status, Code: said.Code, Message: "words of the server", RequestID: "REQ1",
		}, *said)
		if tt.code != "" {
			require.Equal(t, tt.code, said.Code)
		}
	}
}

func TestUnreachable(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.Close()
	_, err := s.Get(t.Context(), "k")
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "connection refused")
	require.NotContains(t, err.Error(), "/k", "no URL")
}

func TestForeignCertificate(t *testing.T) {
	srv := newFakeS3(t, dialect{}, true)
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
		tries, began := 0, time.Now()
		s := newStoreWithTransport(func(r *http.Request) (*http.Response, error) {
			tries++
			<-r.Context().Done()
			return nil, r.Context().Err()
		})
		_, err := s.Get(t.Context(), "k")
		requireKind(t, lifecycle.Unavailable, err)
		require.ErrorContains(t, err, "rgw.test made no progress for 1m0s")
		require.Equal(t, 4, tries)
		require.InDelta(t, 4*time.Minute, time.Since(began), float64(16*time.Second))
	})
}

func TestStalledBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStoreWithTransport(func(r *http.Request) (*http.Response, error) {
			return &http.Response{
				StatusCode: http.StatusOK, ContentLength: 1000,
				Body: io.NopCloser(stallingBody{strings.NewReader("half"), r.Context()}),
			}, nil
		})
		body, err := s.Get(t.Context(), "k")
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
		s := newStoreWithTransport(func(*http.Request) (*http.Response, error) {
			return &http.Response{
				StatusCode: http.StatusOK, ContentLength: 10, Body: io.NopCloser(strings.NewReader("0123456789")),
			}, nil
		})
		body, err := s.Get(t.Context(), "k")
		require.NoError(t, err)
		defer body.Close()
		for range 10 {
			time.Sleep(time.Hour)
			_, err := io.ReadFull(body, make([]byte, 1))
			require.NoError(t, err)
		}
	})
}

func TestGetCutOff(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	require.NoError(t, s.Put(t.Context(), "k", newZeroReader(1<<20)))
	srv.injectFaults("GetObject", truncateResponse)
	body, err := s.Get(t.Context(), "k")
	require.NoError(t, err)
	n, err := io.Copy(io.Discard, body)
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	require.EqualValues(t, 1<<19, n)
	require.NoError(t, body.Close())

	ctx, cancel := context.WithCancel(t.Context())
	body, err = s.Get(ctx, "k")
	require.NoError(t, err)
	cancel()
	_, err = io.Copy(io.Discard, body)
	requireKind(t, lifecycle.Canceled, err)
	require.NoError(t, body.Close())
}

func TestListCutOff(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	require.NoError(t, s.Put(t.Context(), "k", strings.NewReader("")))
	srv.injectFaults("ListObjectsV2", truncateResponse, disconnectMidRequest)
	objects, err := s.List(t.Context(), "")
	require.NoError(t, err)
	require.Len(t, objects, 1)

	for range 3 { // a page that names itself as the next one
		srv.injectFaults("ListObjectsV2", func(w http.ResponseWriter, _ *http.Request, _ func(http.ResponseWriter)) {
			_, _ = io.WriteString(
				w,
				"<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>x</NextContinuationToken></ListBucketResult>",
			)
		})
	}
	_, err = s.List(t.Context(), "")
	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "does not end")
}

// Objects of other programs in the bucket are ignored.
func TestForeignObjects(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.objects["site/ab"] = storedObject{}
	srv.objects["other"] = storedObject{}
	srv.objects["site/a/odd name + %"] = storedObject{}
	srv.objects["site/a/dir/"] = storedObject{}
	require.NoError(t, s.Put(t.Context(), "mine", strings.NewReader("x")))
	objects, err := s.List(t.Context(), "")
	require.NoError(t, err)
	require.Len(t, objects, 1)
	require.Equal(t, "mine", objects[0].Key)
	require.Contains(t, srv.objects, "site/a/mine")
}

func TestCredentialsRotate(t *testing.T) {
	srv := newFakeS3(t, dialect{}, false)
	cfg := newTestConfig(t, srv)
	k := &rotatingCredentials{}
	cfg.Credentials = k
	s := newFastRetryStore(cfg)
	require.NoError(t, s.Put(t.Context(), "a", newZeroReader(11<<20)))
	require.EqualValues(t, 1, k.asked.Load(), "they are remembered")

	srv.known = func(id string) bool { return id == "new" }
	requireKind(t, lifecycle.Unauthenticated, s.Put(t.Context(), "b", strings.NewReader("x")))
	require.EqualValues(t, 2, k.asked.Load())
	k.rotated.Store(true)
	_, err := s.List(t.Context(), "")
	require.NoError(t, err)
	require.EqualValues(t, 3, k.asked.Load())
	require.NoError(t, s.Put(t.Context(), "c", newZeroReader(11<<20)))
	require.EqualValues(t, 3, k.asked.Load())
}

// Credentials can rotate in the middle of a multipart upload.
func TestCredentialsRotateInUpload(t *testing.T) {
	srv := newFakeS3(t, dialect{}, false)
	cfg := newTestConfig(t, srv)
	k := &rotatingCredentials{}
	cfg.Credentials = k
	s := newFastRetryStore(cfg)
	want := atomic.Pointer[string]{}
	old, now := "old", "new"
	want.Store(&old)
	srv.known = func(id string) bool { return id == *want.Load() }
	r := io.MultiReader(newZeroReader(12<<20), callbackReader(func() { k.rotated.Store(true); want.Store(&now) }),
		newZeroReader(15<<20))
	require.NoError(t, s.Put(t.Context(), "a", r))
	require.EqualValues(t, 2, k.asked.Load())
}

// callbackReader is called when it is read.
type callbackReader func()

func (r callbackReader) Read([]byte) (int, error) { r(); return 0, io.EOF }

func TestNoCredentials(t *testing.T) {
	srv := newFakeS3(t, dialect{}, false)
	cfg := newTestConfig(t, srv)
	for kind, c := range map[lifecycle.Kind]lifecycle.Credentials{
		lifecycle.Denied: credentialsFunc(func() (lifecycle.Credential, error) {
			return lifecycle.Credential{}, lifecycle.Denied
		}),
		lifecycle.Unauthenticated: credentialsFunc(func() (lifecycle.Credential, error) {
			return lifecycle.Credential{}, nil
		}),
	} {
		cfg.Credentials = c
		_, err := newFastRetryStore(cfg).Get(t.Context(), "k")
		requireKind(t, kind, err)
		require.ErrorContains(t, err, `credentials "s3"`)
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
	srv := newFakeS3(t, dialect{rewritesAcceptEncoding: true}, false)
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
		_, _ = io.WriteString(
			w,
			`<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>ASIA</AccessKeyId>`+
				`<SecretAccessKey>k</SecretAccessKey><SessionToken>session-token</SessionToken><Expiration>`+
				time.Now().Add(
					time.Hour,
				).UTC().Format(
					time.RFC3339,
				)+
				`</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
		)
	}
	srv.injectFaults("AssumeRole", sts, sts)
	cfg := newTestConfig(t, srv)
	tk := &staleTokenSource{}
	cfg.Credentials, cfg.WebIdentity = nil, &s3store.WebIdentity{Tokens: tk, RoleARN: "arn:aws:iam:::role/backup"}
	s := newFastRetryStore(cfg)
	require.NoError(t, s.Put(t.Context(), "k", strings.NewReader("x")))
	require.Equal(t, 2, srv.requestCount("AssumeRole"), "a stale token, a fresh one, and then never again")
	require.EqualValues(t, 1, tk.fresh.Load())
	require.Equal(t, "session-token", srv.seen[len(srv.seen)-1].Header.Get("X-Amz-Security-Token"))

	srv.injectFaults("AssumeRole", sts, errorResponseFault(403, "AccessDenied"))
	_, err := newFastRetryStore(cfg).Get(t.Context(), "k")
	requireKind(t, lifecycle.Denied, err)
	require.ErrorContains(t, err, "the role arn:aws:iam:::role/backup")
}

// I13: a secret that the server echoes does not appear in errors.
func TestSecretsStaySecret(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("GetObject", func(w http.ResponseWriter, _ *http.Request, _ func(http.ResponseWriter)) {
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, "<Error><Code>AccessDenied</Code><Message>"+canary+"\n"+strings.Repeat("long ",
			100)+"</Message></Error>")
	})
	_, err := s.Get(t.Context(), "k")
	requireKind(t, lifecycle.Denied, err)
	require.ErrorContains(t, err, "[redacted] long")
	require.Less(t, len(err.Error()), 600)
}

func TestPublicBucketIsRefused(t *testing.T) {
	for _, tt := range []struct {
		name string
		d    dialect
		kind lifecycle.Kind
	}{
		{"private", dialect{}, ""},
		{"by policy", dialect{policy: "public", unsigned: 200}, lifecycle.Precondition},
		{
			"by a hidden policy", dialect{policy: "denied", acl: "denied", block: "denied", unsigned: 200},
			lifecycle.Precondition,
		},
		{"by policy, of a tenant", dialect{policy: "public", unsigned: 404}, lifecycle.Precondition},
		{"private, of a tenant", dialect{policy: "private", unsigned: 404}, ""},
		{"the unsigned read fails", dialect{unsigned: 503}, lifecycle.Unavailable},
		{"by ACL", dialect{acl: "public"}, lifecycle.Precondition},
		{
			"by ACL, the rest is hidden", dialect{policy: "denied", acl: "public", block: "unknown"},
			lifecycle.Precondition,
		},
		{"blocked", dialect{policy: "public", acl: "public", block: "all"}, ""},
		{"private policy", dialect{policy: "private"}, ""},
		{"denied", dialect{policy: "denied", acl: "denied", block: "denied"}, ""},
		{"unknown", dialect{policy: "unknown", acl: "unknown", block: "unknown"}, ""},
		{"failing", dialect{acl: "failing"}, lifecycle.Unavailable},
		{"failing, of a tenant", dialect{policy: "failing", unsigned: 404}, lifecycle.Unavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, srv := newStoreAndServer(t, tt.d)
			for range 3 {
				err := s.Put(t.Context(), "k", strings.NewReader("secret"))
				if tt.kind == "" {
					require.NoError(t, err)
					require.NoError(t, s.Delete(t.Context(), "k"))
					continue
				}
				requireKind(t, tt.kind, err)
				require.Zero(t, srv.requestCount("PutObject"))
			}
			if tt.kind == "" {
				require.Equal(t, 1, srv.requestCount("GetPublicAccessBlock"), "it is looked at once")
			}
			objects, _ := srv.countObjectsAndUploads()
			require.Zero(t, objects, "no probe is left")
			_, err := s.Get(t.Context(), "k")
			require.ErrorIs(t, err, lifecycle.NotFound, "a restore works from anywhere")
		})
	}
}

// The responses are those of Ceph RGW 16.2.15. TestRGW in internal/test/itest tests the real
// server.
func TestWhoCanReadABucketOfRGW(t *testing.T) {
	for name, tt := range map[string]struct {
		d    dialect
		kind lifecycle.Kind
	}{
		"one user, called public": {dialect{policy: "public"}, ""},
		"everybody":               {dialect{policy: "public", unsigned: 200}, lifecycle.Precondition},
		"everybody, despite the block": {
			dialect{policy: "public", block: "all", unsigned: 200}, lifecycle.Precondition,
		},
		"everybody, in that directory": {
			dialect{policy: "public", unsigned: 200, publicPrefix: "site/a/a/"}, lifecycle.Precondition,
		},
		"everybody, in another directory": {dialect{policy: "public", unsigned: 200, publicPrefix: "images/"}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := newStoreAndServer(t, tt.d)
			_ = backup.CheckStoreRoundTrip(t.Context(), s) // its verdict is about its own directory
			err := s.Put(t.Context(), "a/b", strings.NewReader("secret"))
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

func TestProbeThatCannotBeDeletedIsNotListed(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("DeleteProbe", errorResponseFault(403, "AccessDenied"))
	require.NoError(t, s.Put(t.Context(), "a/b", strings.NewReader("secret")))
	objects, _ := srv.countObjectsAndUploads()
	require.Equal(t, 2, objects)
	listed, err := s.List(t.Context(), "")
	require.NoError(t, err)
	require.Len(t, listed, 1)
}

func TestSweep(t *testing.T) {
	for prefix, mine := range map[string]string{"site/a": "site/a/", "": "ncn-backups/"} {
		srv := newFakeS3(t, dialect{page: 3, skew: -time.Hour}, false)
		cfg := newTestConfig(t, srv)
		cfg.Prefix = prefix
		s := newFastRetryStore(cfg)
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
		n, err := s3store.AbortStaleUploads(s, t.Context(), 24*time.Hour)
		require.NoError(t, err)
		require.Equal(t, 10, n)
		require.Len(t, srv.uploads, 30)
		for id := range srv.uploads {
			require.NotContains(t, id, "old")
		}
		srv.injectFaults("AbortMultipartUpload", errorResponseFault(403, "AccessDenied"))
		n, err = s3store.AbortStaleUploads(s, t.Context(), time.Hour)
		requireKind(t, lifecycle.Denied, err)
		require.Equal(t, 9, n)
	}
}

func TestDelete(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("DeleteObject", errorResponseFault(404, "NoSuchKey"))
	require.NoError(t, s.Delete(t.Context(), "k"))
	srv.injectFaults("DeleteObject", errorResponseFault(404, "NoSuchBucket"))
	requireKind(t, lifecycle.Invalid, s.Delete(t.Context(), "k"))
	srv.injectFaults("DeleteObject", dropResponse, disconnectMidRequest)
	require.NoError(t, s.Delete(t.Context(), "k"))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	requireKind(t, lifecycle.Canceled, s.Delete(ctx, "k"))
	require.ErrorIs(t, s.Delete(ctx, "k"), context.Canceled)
}
