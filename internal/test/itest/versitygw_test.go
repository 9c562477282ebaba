package itest_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// findVersitygw returns the path of the S3 server that install.sh builds.
func findVersitygw(t *testing.T) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	path := filepath.Join(cache, "ncnkit-lifecycle", "versitygw-1.8.0")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	record, _ := os.ReadFile(".not-installed")
	if slices.Contains(strings.Fields(string(record)), "versitygw") {
		t.Skip("SKIPPED versitygw: install.sh could not download it")
	}
	t.Fatalf("%s is missing: run `bash internal/test/itest/install.sh` from the root of the repository", path)
	return ""
}

// s3Server is versitygw on a port of its own, which keeps a bucket in a directory.
type s3Server struct {
	*process
	url  string
	dir  string         // of the bucket
	cert *x509.CertPool // what its clients trust; nil without TLS
}

const (
	s3Bucket = "config-data"
	s3User   = "itest-user"
	s3Secret = "itest-canary-of-the-secret-key"
)

// createCertificate makes one for 127.0.0.1, which pool trusts, and returns the files that it and
// its key are in.
func createCertificate(t *testing.T, pool *x509.CertPool) (cert, key string) {
	t.Helper()
	private, _ := newKey(t)
	now := time.Now()
	template := x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:        true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, &template, &template, private.Public(), private)
	require.NoError(t, err)
	pkcs8, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	dir := t.TempDir()
	cert, key = filepath.Join(dir, "cert"), filepath.Join(dir, "key")
	require.NoError(t, os.WriteFile(cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	require.NoError(t, os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}), 0o600))
	made, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	pool.AddCert(made)
	return cert, key
}

func startGateway(t *testing.T) *s3Server { return startGatewayWith(t, false) }

func startGatewayWith(t *testing.T, secure bool) *s3Server {
	t.Helper()
	dir, addr := t.TempDir(), "127.0.0.1:"+freePort(t, "tcp")
	g := &s3Server{url: "http://" + addr, dir: filepath.Join(dir, "data", s3Bucket)}
	for _, d := range []string{g.dir, filepath.Join(dir, "versions")} {
		require.NoError(t, os.MkdirAll(d, 0o700))
	}
	args := []string{"--port", addr, "--access", s3User, "--secret", s3Secret, "--keep-alive", "--quiet"}
	if secure {
		g.url, g.cert = "https://"+addr, x509.NewCertPool()
		cert, key := createCertificate(t, g.cert)
		args = append(args, "--cert", cert, "--key", key)
	}
	args = append(args, "posix", "--versioning-dir", filepath.Join(dir, "versions"), filepath.Join(dir, "data"))
	g.process = startProcess(t, filepath.Join(dir, "log"), findVersitygw(t), args...)
	waitUntil(t, "versitygw listens", func() bool {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			_ = c.Close()
		}
		return err == nil || g.hasExited()
	})
	require.False(t, g.hasExited(), "versitygw does not start")
	return g
}

// s3Keys are the credentials of a store.
type s3Keys struct{ user, secret string }

func (k s3Keys) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential{Username: k.user, Password: lifecycle.NewSecret(k.secret)}, nil
}

func (ss *s3Server) storeConfig(t *testing.T) s3store.Config {
	t.Helper()
	transport := &http.Transport{MaxIdleConnsPerHost: 16, TLSClientConfig: &tls.Config{RootCAs: ss.cert}}
	t.Cleanup(transport.CloseIdleConnections)
	return s3store.Config{
		Endpoint: ss.url, Bucket: s3Bucket, PathStyle: true, PlainHTTP: ss.cert == nil,
		Credentials: s3Keys{s3User, s3Secret},
		HTTP:        &http.Client{Transport: transport},
		PartSize:    8 << 20, // keeps the objects of multipart tests small
	}
}

func (ss *s3Server) newStore(t *testing.T) *s3store.Store {
	t.Helper()
	return s3store.New(ss.storeConfig(t))
}

// listFiles are what is in the bucket's directory that has content: objects, and parts of uploads.
func (ss *s3Server) listFiles(t *testing.T) []string {
	t.Helper()
	var names []string
	require.NoError(t, filepath.WalkDir(ss.dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			names = append(names, strings.TrimPrefix(path, ss.dir+"/"))
		}
		return err
	}))
	return names
}

func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	require.Error(t, err)
	require.Equal(t, string(kind), string(lifecycle.KindOf(err)), "%v", err)
	require.NotContains(t, err.Error(), s3Secret)
}

func TestS3Conformance(t *testing.T) {
	for _, secure := range []bool{false, true} {
		g := startGatewayWith(t, secure)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		backuptest.Run(ctx, t, g.newStore(t), backuptest.Config{ListedObjects: 1100, PartSize: 8 << 20})

		// The suite interrupts uploads, and a part in flight may still be stored after the abort
		// (S3 API reference, AbortMultipartUpload). TestS3Precondition checks that aborts work.
		isPart := func(name string) bool { return strings.HasPrefix(name, ".sgwtmp/multipart/") }
		require.Empty(t, slices.DeleteFunc(g.listFiles(t), isPart))
	}
}

// A listing of more than 1,000 objects comes in pages.
func TestS3ListingOf10000(t *testing.T) {
	level.SkipUnlessFull(t, "uploads 10,000 objects")

	const objects, writers = 10_000, 8
	g := startGateway(t)
	for i := range 100 { // writers that share a new directory have got 409 ExistingObjectIsDirectory
		require.NoError(t, os.MkdirAll(filepath.Join(g.dir, "ncn-backups", fmt.Sprintf("ncn-w%03d", i)), 0o700))
	}
	s := g.newStore(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	errs := make([]error, writers)
	var wg sync.WaitGroup
	began := time.Now()
	for w := range writers {
		wg.Go(func() {
			for i := w; i < objects && errs[w] == nil; i += writers {
				errs[w] = s.Put(ctx, fmt.Sprintf("ncn-backups/ncn-w%03d/%05d/manifest.json", i%100, i),
					strings.NewReader("{}"))
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	put := time.Since(began)
	began = time.Now()
	all, err := s.List(ctx, "ncn-backups/")
	require.NoError(t, err)
	t.Logf("%d objects put in %s, listed in %s", objects, put.Round(time.Millisecond),
		time.Since(began).Round(time.Millisecond))
	require.Len(t, all, objects)
	require.True(t, slices.IsSortedFunc(all, func(a, b backup.Object) int { return strings.Compare(a.Key, b.Key) }))
	require.Empty(t, slices.DeleteFunc(slices.Clone(all), func(o backup.Object) bool {
		return o.Size == 2 && !o.Modified.IsZero()
	}))
	some, err := s.List(ctx, "ncn-backups/ncn-w007/")
	require.NoError(t, err)
	require.Len(t, some, objects/100)
}

func TestS3WrongCredentials(t *testing.T) {
	g := startGateway(t)
	for code, keys := range map[string]s3Keys{
		"SignatureDoesNotMatch": {s3User, "another secret"},
		"XAdminUserNotFound":    {"nobody", s3Secret},
	} {
		cfg := g.storeConfig(t)
		cfg.Credentials = keys
		s := s3store.New(cfg)
		_, err := s.List(testContext(t), "")
		requireKind(t, lifecycle.Unauthenticated, err)
		require.ErrorContains(t, err, code)
		_, err = s.Get(testContext(t), "k")
		requireKind(t, lifecycle.Unauthenticated, err)
		requireKind(t, lifecycle.Unauthenticated, s.Put(testContext(t), "k", strings.NewReader("x")))
		requireKind(t, lifecycle.Unauthenticated, s.Delete(testContext(t), "k"))
	}
	cfg := g.storeConfig(t)
	cfg.Bucket = "another"
	_, err := s3store.New(cfg).List(testContext(t), "")
	requireKind(t, lifecycle.Invalid, err)
	require.ErrorContains(t, err, "NoSuchBucket")
	cfg = g.storeConfig(t)
	cfg.Region = "eu-north-1"
	err = s3store.New(cfg).Put(testContext(t), "k", strings.NewReader("x"))
	requireKind(t, lifecycle.Invalid, err)
	require.ErrorContains(t, err, "correct Config.Region")
	require.Empty(t, g.listFiles(t))
}

// bitFlipTransport turns a bit of each body over on its way.
type bitFlipTransport struct{ next http.RoundTripper }

func (bft bitFlipTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPut {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
		body[len(body)/2] ^= 1
		r = r.Clone(r.Context())
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	return bft.next.RoundTrip(r)
}

// The server refuses data that do not match the signature or the digest, and stores nothing.
func TestS3WrongDigest(t *testing.T) {
	level.SkipUnlessFull(t, "makes several multipart uploads")

	for _, tt := range []struct {
		secure bool
		size   int64
		code   string
	}{
		{false, 1000, "XAmzContentSHA256Mismatch"},
		{false, 20 << 20, "XAmzContentSHA256Mismatch"},
		{true, 1000, "BadDigest"},
	} {
		g := startGatewayWith(t, tt.secure)
		cfg := g.storeConfig(t)
		cfg.HTTP.Transport = bitFlipTransport{cfg.HTTP.Transport}
		err := s3store.New(cfg).Put(testContext(t), "k", io.LimitReader(rand.Reader, tt.size))
		requireKind(t, lifecycle.Unavailable, err)
		require.ErrorContains(t, err, tt.code+": ")
		require.ErrorContains(t, err, "the data was damaged on the way")
		require.Empty(t, g.listFiles(t))
	}
}

func TestS3Precondition(t *testing.T) {
	g := startGateway(t)
	s := g.newStore(t)
	for name, size := range map[string]int64{"whole": 1000, "parts": 20 << 20} {
		// The second begins before the first is there, so that only the server can tell.
		second, more := io.Pipe()
		result := make(chan error, 1)
		ctx := testContext(t)
		go func() { result <- s.Put(ctx, name, second) }()
		_, err := io.CopyN(more, rand.Reader, size)
		require.NoError(t, err)
		require.NoError(t, s.Put(ctx, name, strings.NewReader("first")))
		require.NoError(t, more.Close())
		requireKind(t, lifecycle.Conflict, <-result)
		body, err := s.Get(ctx, name)
		require.NoError(t, err)
		got, err := io.ReadAll(body)
		require.NoError(t, errors.Join(err, body.Close()))
		require.Equal(t, "first", string(got))
	}
	require.ElementsMatch(t, []string{"whole", "parts"}, g.listFiles(t), "no parts are left")
}

// newUploadCommand runs a program of its own that stores one object.
func (ss *s3Server) newUploadCommand(t *testing.T, orders map[string]any) (*exec.Cmd, *bytes.Buffer) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s3client")
	out, err := exec.Command("go", "build", "-o", path, "./s3client").CombinedOutput()
	require.NoError(t, err, "%s", out)
	orders["Endpoint"], orders["Bucket"], orders["User"], orders["Password"] = ss.url, s3Bucket, s3User, s3Secret
	text, err := json.Marshal(orders)
	require.NoError(t, err)
	cmd, response := exec.Command(path), &bytes.Buffer{}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(text), response, response
	return cmd, response
}

// A process that is killed in an upload leaves no object; what it leaves of parts is swept, and
// only when it is old enough.
func TestS3KilledUpload(t *testing.T) {
	g := startGateway(t)
	const key = "ncn-backups/ncn-w001/20060102T150405Z-run/archive.tar.zst"
	cmd, response := g.newUploadCommand(t, map[string]any{"Key": key, "Size": 60 << 20, "Hang": true})
	require.NoError(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	// Two parts of 27 MiB are complete. A part that is still on its way could arrive after the
	// sweep.
	waitUntil(t, "all parts are stored", func() bool { return len(g.listFiles(t)) >= 2 || len(ended) > 0 })
	require.NoError(t, cmd.Process.Kill())
	require.ErrorContains(t, <-ended, "killed", "%s", response)

	s := g.newStore(t)
	ctx := testContext(t)
	_, err := s.Get(ctx, key)
	requireKind(t, lifecycle.NotFound, err)
	objects, err := s.List(ctx, "")
	require.NoError(t, err)
	require.Empty(t, objects)
	require.NotEmpty(t, g.listFiles(t))

	// A store sweeps before its first Put, so each attempt needs a new store.
	partsAfterSweep := func(prefix string) []string {
		cfg := g.storeConfig(t)
		cfg.Prefix = prefix
		sweeper := s3store.New(cfg)
		require.NoError(t, sweeper.Put(ctx, "ncn-backups/other", strings.NewReader("x")))
		require.NoError(t, sweeper.Delete(ctx, "ncn-backups/other"))
		return g.listFiles(t)
	}
	prefix := g.storeConfig(t).Prefix
	require.NotEmpty(t, partsAfterSweep(prefix), "the upload is too young")

	// The gateway reports the modification time of an upload's directory as its start.
	old := time.Now().Add(-25 * time.Hour)
	require.NoError(t, filepath.WalkDir(g.dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Chtimes(path, old, old)
	}))
	require.NotEmpty(t, partsAfterSweep("elsewhere"), "the upload has another prefix")
	require.Empty(t, partsAfterSweep(prefix))
	require.NoError(t, s.Put(ctx, key, strings.NewReader("again")))
}

// 1 GiB of unknown length from a process of its own: its memory, and its speed.
func TestS3StreamOf1GiB(t *testing.T) {
	level.SkipUnlessFull(t, "uploads 1 GiB")

	const size, most = 1 << 30, 96 << 10 // bytes, KiB
	g := startGateway(t)
	cmd, response := g.newUploadCommand(t, map[string]any{"Key": "large", "Size": size})
	require.NoError(t, cmd.Run(), "%s", response)
	var told struct {
		PeakKiB int64
		Seconds float64
	}
	require.NoError(t, json.Unmarshal(response.Bytes(), &told))
	t.Logf("1 GiB into versitygw: %.0f MB/s, peak RSS of the client %.1f MiB", size/told.Seconds/1e6,
		float64(told.PeakKiB)/1024)
	require.LessOrEqual(t, told.PeakKiB, int64(most))
	objects, err := g.newStore(t).List(testContext(t), "large")
	require.NoError(t, err)
	require.Len(t, objects, 1)
	require.EqualValues(t, size, objects[0].Size)
}

func TestS3CheckStore(t *testing.T) {
	for _, secure := range []bool{false, true} {
		g := startGatewayWith(t, secure)
		require.NoError(t, backup.CheckStoreRoundTrip(testContext(t), g.newStore(t)))
		require.Empty(t, g.listFiles(t), "it leaves nothing behind")
	}
}

// sendSignedRequest makes a request to the bucket that package s3store has no use for (AWS
// Signature Version 4).
func (ss *s3Server) sendSignedRequest(t *testing.T, method, query string, header map[string]string, body string) {
	t.Helper()
	if query != "" {
		query += "="
	}
	req, err := http.NewRequestWithContext(testContext(t), method, ss.url+"/"+s3Bucket+"?"+query,
		strings.NewReader(body))
	require.NoError(t, err)
	sum := sha256.Sum256([]byte(body))
	now := time.Now().UTC()
	all := map[string]string{
		"host": req.URL.Host, "x-amz-content-sha256": hex.EncodeToString(sum[:]),
		"x-amz-date": now.Format("20060102T150405Z"),
	}
	for name, value := range header {
		all[name] = value
	}
	var names []string
	for name, value := range all {
		names = append(names, name)
		req.Header.Set(name, value)
	}
	slices.Sort(names)
	canonical := method + "\n/" + s3Bucket + "\n" + query + "\n"
	for _, name := range names {
		canonical += name + ":" + all[name] + "\n"
	}
	canonical += "\n" + strings.Join(names, ";") + "\n" + all["x-amz-content-sha256"]
	scope := now.Format("20060102") + "/us-east-1/s3/aws4_request"
	digest := sha256.Sum256([]byte(canonical))
	key := []byte("AWS4" + s3Secret)
	for _, part := range append(strings.Split(scope, "/"),
		"AWS4-HMAC-SHA256\n"+all["x-amz-date"]+"\n"+scope+"\n"+hex.EncodeToString(digest[:])) {
		mac := hmac.New(sha256.New, key)
		_, _ = io.WriteString(mac, part)
		key = mac.Sum(nil)
	}
	req.Header.Set("Authorization",
		"AWS4-HMAC-SHA256 Credential="+s3User+"/"+scope+", SignedHeaders="+strings.Join(names, ";")+
			", Signature="+hex.EncodeToString(key))
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Less(t, resp.StatusCode, 300, "%s", text)
}

// A bucket that the public may read is refused, as the server itself tells it.
func TestS3PublicBucket(t *testing.T) {
	g := startGateway(t)
	const ownership = `<OwnershipControls xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Rule><ObjectOwnership>BucketOwnerPreferred</ObjectOwnership></Rule></OwnershipControls>`
	for _, public := range []struct {
		why        string
		make, undo func()
	}{
		{"without credentials", func() {
			g.sendSignedRequest(t, http.MethodPut, "policy", nil,
				`{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",`+
					`"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::`+s3Bucket+`/*"]}]}`)
		}, func() { g.sendSignedRequest(t, http.MethodDelete, "policy", nil, "") }},
		{"its ACL grants READ", func() {
			g.sendSignedRequest(t, http.MethodPut, "ownershipControls", nil, ownership)
			g.sendSignedRequest(t, http.MethodPut, "acl", map[string]string{"x-amz-acl": "public-read"}, "")
		}, func() { g.sendSignedRequest(t, http.MethodPut, "acl", map[string]string{"x-amz-acl": "private"}, "") }},
	} {
		public.make()
		s := g.newStore(t)
		err := s.Put(testContext(t), "secrets", strings.NewReader("x"))
		requireKind(t, lifecycle.Precondition, err)
		require.ErrorContains(t, err, public.why)
		requireKind(t, lifecycle.Precondition, backup.CheckStoreRoundTrip(testContext(t), s))
		require.Empty(t, g.listFiles(t))
		public.undo()
		require.NoError(t, s.Put(testContext(t), "secrets", strings.NewReader("x")))
		require.NoError(t, s.Delete(testContext(t), "secrets"))
	}
}

// A whole backup goes through the server: made, read back, handed on as it was; damage on the
// server's disk is found.
func TestS3Backup(t *testing.T) {
	g := startGateway(t)
	s := g.newStore(t)
	now := time.Now()
	prefix := backup.Prefix("ncn-w001", now, "itest")
	content := make([]byte, 30<<20)
	_, _ = rand.Read(content)
	ctx := testContext(t)
	made, err := backup.Create(ctx, s, prefix, backup.Info{
		Host: "ncn-w001", XName: "x3000c0s7b0n0", Run: "itest", Created: now,
	},
		func(_ context.Context, w io.Writer) ([]string, error) {
			out := tar.NewWriter(w)
			h := &tar.Header{Name: "root/.ssh/id_ed25519", Mode: 0o600, Size: int64(len(content)), ModTime: now}
			if err := out.WriteHeader(h); err != nil {
				return nil, err
			}
			if _, err := out.Write(content); err != nil {
				return nil, err
			}
			return []string{"root/.ssh/authorized_keys"}, out.Close()
		})
	require.NoError(t, err)
	verified, err := backup.Verify(ctx, s, prefix)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(made, verified))
	_, err = backup.Restore(ctx, s, prefix, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
		in := tar.NewReader(r)
		h, err := in.Next()
		if err != nil {
			return err
		}
		got, err := io.ReadAll(in)
		if h.Name != "root/.ssh/id_ed25519" || !bytes.Equal(got, content) {
			return fmt.Errorf("%s came back with %d other bytes (%w)", h.Name, len(got), err)
		}
		_, err = io.Copy(io.Discard, r)
		return err
	})
	require.NoError(t, err)

	archive := filepath.Join(g.dir, prefix, made.Archive)
	data, err := os.ReadFile(archive)
	require.NoError(t, err)
	data[len(data)/2] ^= 1
	require.NoError(t, os.WriteFile(archive, data, 0o600))
	_, err = backup.Verify(ctx, s, prefix)
	requireKind(t, lifecycle.Precondition, err)
}
