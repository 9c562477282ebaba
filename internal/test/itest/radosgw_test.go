package itest_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

// rgwConfig is the smallest cluster that radosgw runs on: one monitor, one OSD in memory, no
// manager.
const rgwConfig = `[global]
fsid = %[2]s
mon host = %[3]s
run dir = %[1]s
log file = %[1]s/$name.log
log to stderr = false
mon cluster log file = %[1]s/cluster.log
mon data = %[1]s/$name
osd data = %[1]s/$name
rgw data = %[1]s
crash dir = %[1]s
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
mon data avail crit = 0
paxos propose interval = 0.01
osd objectstore = memstore
osd pool default size = 1
osd pool default pg num = 1
osd pool default pgp num = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
rgw frontends = beast endpoint=%[4]s
rgw thread pool size = 32
rgw num control oids = 1
rgw gc max objs = 1
rgw lc max objs = 1
rgw override bucket index max shards = 1
`

// startRGW starts Ceph's S3 gateway with a bucket of s3User, and with the second user "backups".
func startRGW(t *testing.T) *s3Server {
	t.Helper()
	const fsid = "1c0ffee0-5fe1-4f4e-9cb0-8102f2134aee"
	dir := t.TempDir()
	mon := "v2:127.0.0.1:" + freePort(t, "tcp")
	addr := "127.0.0.1:" + freePort(t, "tcp")
	conf := dir + "/ceph.conf"
	require.NoError(t, os.WriteFile(conf, fmt.Appendf(nil, rgwConfig, dir, fsid, mon, addr), 0o600))
	require.NoError(t, os.Mkdir(dir+"/osd.0", 0o700))

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	run := func(name, pkg string, args ...string) {
		out, err := exec.CommandContext(ctx, findProgram(t, name, pkg), append(args, "-c", conf)...).CombinedOutput()
		require.NoError(t, err, "%s: %s", name, out)
	}
	daemon := func(name string, args ...string) *process {
		p := startProcess(t, dir+"/"+name+".out", findProgram(t, name, name), append(args, "-f", "-c", conf)...)
		t.Cleanup(func() { _ = p.cmd.Process.Kill() }) // nothing needs to be saved
		return p
	}

	run("monmaptool", "ceph-mon", "--create", "--fsid", fsid, "--addv", "a", "["+mon+"]", dir+"/monmap")
	run("ceph-mon", "ceph-mon", "--mkfs", "-i", "a", "--monmap", dir+"/monmap")
	daemon("ceph-mon", "-i", "a")
	run("ceph", "ceph-common", "osd", "new", osdUUID(0), "0")
	run("ceph-osd", "ceph-osd", "-i", "0", "--mkfs", "--osd-uuid", osdUUID(0))
	daemon("ceph-osd", "-i", "0")

	for _, user := range []string{s3User, "backups"} {
		run("radosgw-admin", "radosgw", "user", "create", "--uid", user, "--display-name", user,
			"--access-key", user, "--secret", s3Secret)
	}
	gateway := &s3Server{process: daemon("radosgw"), url: "http://" + addr}
	waitForCeph(t, "radosgw responds", func() bool {
		require.False(t, gateway.hasExited(), "radosgw does not start")
		return gateway.readUnsigned(t, "") == http.StatusNotFound
	})
	gateway.sendSignedRequest(t, http.MethodPut, "", nil, "")
	return gateway
}

// readUnsigned returns the status of a GET without credentials, or 0.
func (ss *s3Server) readUnsigned(t *testing.T, key string) int {
	t.Helper()
	req, err := http.NewRequestWithContext(testContext(t), http.MethodGet, ss.url+"/"+s3Bucket+"/"+key, nil)
	require.NoError(t, err)

	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

func TestRGW(t *testing.T) {
	gateway := startRGW(t)

	store := func(t *testing.T) *s3store.Store {
		cfg := gateway.storeConfig(t)
		cfg.Credentials = s3Keys{"backups", s3Secret}
		return s3store.New(cfg)
	}
	allow := func(principal, action, keys string) string {
		resources := fmt.Sprintf(`["arn:aws:s3:::%s", "arn:aws:s3:::%[1]s/%s"]`, s3Bucket, keys)
		return fmt.Sprintf(`{"Effect": "Allow", "Principal": %s, "Action": [%q], "Resource": %s}`,
			principal, action, resources)
	}
	oneUser := allow(`{"AWS": ["arn:aws:iam:::user/backups"]}`, "s3:*", "*")
	setPolicy := func(t *testing.T, statements ...string) {
		gateway.sendSignedRequest(t, http.MethodPut, "policy", nil,
			`{"Version": "2012-10-17", "Statement": [`+strings.Join(statements, ",")+`]}`)
	}

	t.Run("a policy for one user", func(t *testing.T) {
		setPolicy(t, oneUser)
		require.NoError(t, backup.CheckStoreRoundTrip(testContext(t), store(t)))

		// Not backuptest.Run: this release lets two simultaneous uploads of one key both succeed.
		s := store(t)
		content := strings.Repeat(rand.Text(), 400_000) // two parts
		require.NoError(t, s.Put(testContext(t), "large/a", strings.NewReader(content)))
		requireKind(t, lifecycle.Conflict, s.Put(testContext(t), "large/a", strings.NewReader("x")))

		body, err := s.Get(testContext(t), "large/a")
		require.NoError(t, err)
		defer body.Close()
		got, err := io.ReadAll(body)
		require.NoError(t, err)
		require.Zero(t, strings.Compare(content, string(got)), "a diff would be too large to print")

		listed, err := s.List(testContext(t), "")
		require.NoError(t, err)
		require.Len(t, listed, 1)
	})

	const witness = "ncn-backups/witness"
	setPolicy(t, oneUser)
	require.NoError(t, store(t).Put(testContext(t), witness, strings.NewReader("x")))

	const block = `<PublicAccessBlockConfiguration>` +
		`<BlockPublicAcls>false</BlockPublicAcls><IgnorePublicAcls>true</IgnorePublicAcls>` +
		`<BlockPublicPolicy>false</BlockPublicPolicy><RestrictPublicBuckets>true</RestrictPublicBuckets>` +
		`</PublicAccessBlockConfiguration>`
	tests := []struct {
		name, statement string
		blocked, public bool
	}{
		{name: "another directory is public", statement: allow(`"*"`, "s3:GetObject", "images/*")},
		{name: "a public policy", statement: allow(`"*"`, "s3:*", "*"), public: true},
		{name: "public, without listing", statement: allow(`{"AWS": ["*"]}`, "s3:GetObject", "*"), public: true},
		{name: "only the backups are public", statement: allow(`"*"`, "s3:GetObject", "ncn-backups/*"), public: true},
		{name: "public despite the block", statement: allow(`"*"`, "s3:GetObject", "*"), blocked: true, public: true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			setPolicy(t, oneUser, tt.statement)
			if tt.blocked {
				gateway.sendSignedRequest(t, http.MethodPut, "publicAccessBlock", nil, block)
			}
			require.Equal(t, tt.public, gateway.readUnsigned(t, witness) == http.StatusOK, "anonymous access")

			s := store(t)
			key := "ncn-backups/" + rand.Text()
			err := s.Put(testContext(t), key, strings.NewReader("secret"))

			if !tt.public {
				require.NoError(t, err)
				return
			}
			requireKind(t, lifecycle.Precondition, err)
			_, err = s.Get(testContext(t), key)
			requireKind(t, lifecycle.NotFound, err)
		})
	}
}
