package itest_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/etcdjournal"
	"github.com/ncnkit/lifecycle/journal/journaltest"
)

// startJournalEtcd starts healthy members whose names are not those of nodes.
func startJournalEtcd(t *testing.T, binary string, members int, flags ...string) *etcdNodes {
	t.Helper()
	e := startEtcd(t, binary, []string{"etcd-1", "etcd-2", "etcd-3"}[:members], flags...)
	e.waitHealthy()
	return e
}

// journalConfig returns the TLS configuration of a new, empty journal. Its lease and timeout are
// long enough not to expire by accident.
func (e *etcdNodes) journalConfig() etcdjournal.Config {
	cfg := etcdjournal.Config{
		Prefix: "/" + rand.Text() + "/", Lease: 20 * time.Second, Timeout: time.Minute,
		Credentials: secrets{etcdjournal.ClientCredential: e.client, etcdjournal.CACredential: e.ca},
	}
	for _, n := range e.nodes {
		cfg.Endpoints = append(cfg.Endpoints, n.https)
	}
	return cfg
}

func openJournal(t *testing.T, cfg etcdjournal.Config) *etcdjournal.Journal {
	t.Helper()
	j := etcdjournal.New(cfg)
	t.Cleanup(func() { require.NoError(t, j.Close()) })
	return j
}

// newClient returns a plain etcd client for the first member.
func (e *etcdNodes) newClient(t *testing.T) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{e.nodes[0].http}, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// expireLease ends the etcd lease of the process that runs a target. An empty target means the
// only one.
func (e *etcdNodes) expireLease(t *testing.T, cfg etcdjournal.Config, target string) {
	t.Helper()
	c := e.newClient(t)
	locks, err := c.Get(testContext(t), cfg.Prefix+"live/target/"+target, clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, locks.Kvs, 1)

	id := clientv3.LeaseID(locks.Kvs[0].Lease)
	lease, err := c.TimeToLive(testContext(t), id)
	require.NoError(t, err)
	require.Equal(t, cfg.Lease, time.Duration(lease.GrantedTTL)*time.Second, "etcd would end the lease after this time")

	_, err = c.Revoke(testContext(t), id)
	require.NoError(t, err)
}

// waitUnlocked waits until no target of a journal has an owner.
func (e *etcdNodes) waitUnlocked(t *testing.T, cfg etcdjournal.Config) {
	t.Helper()
	c := e.newClient(t)
	waitUntil(t, "the locks are gone", func() bool {
		locks, err := c.Get(t.Context(), cfg.Prefix+"live/target/", clientv3.WithPrefix())
		return err == nil && len(locks.Kvs) == 0
	})
}

func planRecord(target string, facts ...byte) journal.Record {
	return journal.Record{
		Type: journal.RecordPlan, Plan: &journal.PlanRecord{Kind: "test", Target: target, Facts: facts},
	}
}

// beginRun acquires a target for the run of the same name, and writes the plan.
func beginRun(t *testing.T, j journal.Journal, name string) journal.Lease {
	t.Helper()
	lease, err := j.Acquire(t.Context(), name, name, "first")
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, planRecord(name)))
	return lease
}

func countRecords(t *testing.T, j journal.Journal, run string) int {
	t.Helper()
	records, err := j.Records(t.Context(), run)
	require.NoError(t, err)
	return len(records)
}

func TestEtcdJournal(t *testing.T) {
	binary := buildCommand(t, "./etcdmember")
	// A busy machine must not cause an election: the tests' own client does not retry its writes.
	e := startJournalEtcd(t, binary, 3, "--heartbeat-interval", "300", "--election-timeout", "5000")

	tests := []struct {
		name string
		run  func(*testing.T, *etcdNodes)
	}{
		{"conformance", testJournalConformance},
		{"a write whose response is lost happens once", testLostResponses},
		{"an unknown outcome ends the lease", testUnknownOutcome},
		{"a failed release is repeated", testFailedRelease},
		{"a process gets a new lease after an expiry", testNewSession},
		{"large plans", testLargePlans},
		{"damage", testDamagedKeys},
		{"host keys", testSharedHostKeys},
		{"a wrong certificate is no outage", testWrongCertificate},
		{"members", testJournalMembers},
		{"no append fails while a member hangs", testMemberHangs},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) { test.run(t, e) })
	}

	t.Run("a full quota", func(t *testing.T) {
		testFullQuota(t, startJournalEtcd(t, binary, 1, "--quota-backend-bytes", "2000000"))
	})
}

func testJournalConformance(t *testing.T, e *etcdNodes) {
	run := func(name string, f func(journaltest.TB)) { t.Run(name, func(t *testing.T) { f(t) }) }
	journaltest.Run(run, func(tb journaltest.TB) journaltest.Store {
		t := tb.(*testing.T)
		cfg := e.journalConfig()
		return journaltest.Store{
			Open: func() journal.Journal { return openJournal(t, cfg) },
			Crash: func(j journal.Journal) { // TestControllers kills processes
				require.NoError(t, j.(*etcdjournal.Journal).Close())
				e.waitUnlocked(t, cfg) // Close waits only a second for the end of its lease
			},
			Expire: func(journal.Journal) { e.expireLease(t, cfg, "") },
		}
	})
}

// etcdRelay is a TCP proxy between a journal and one member, which can drop responses.
type etcdRelay struct {
	url    string
	marker atomic.Pointer[string] // the connection that next sends this text gets no further responses
	isDown atomic.Bool
	conns  sync.Map
}

func startEtcdRelay(t *testing.T, member *etcdNode) *etcdRelay {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	r := &etcdRelay{url: "http://" + listener.Addr().String()}
	t.Cleanup(func() { _ = listener.Close(); r.closeConnections() })

	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go r.relayConnection(client, strings.TrimPrefix(member.http, "http://"))
		}
	}()
	return r
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func (r *etcdRelay) relayConnection(client net.Conn, addr string) {
	defer client.Close()
	r.conns.Store(client, true)
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer server.Close()
	if r.isDown.Load() {
		return
	}

	var isMuted atomic.Bool
	go func() {
		_, _ = io.Copy(writerFunc(func(p []byte) (int, error) {
			if isMuted.Load() {
				return len(p), nil
			}
			return client.Write(p)
		}), server)
	}()
	_, _ = io.Copy(writerFunc(func(p []byte) (int, error) {
		if marker := r.marker.Load(); marker != nil && bytes.Contains(p, []byte(*marker)) {
			r.marker.Store(nil)
			isMuted.Store(true)
		}
		return server.Write(p)
	}), client)
}

func (r *etcdRelay) closeConnections() {
	for conn := range r.conns.Range {
		_ = conn.(net.Conn).Close()
	}
}

// loseResponse calls write, and drops the response to the request that contains marker. Once etcd
// has applied the write, it calls unblock, which must make write return.
func (r *etcdRelay) loseResponse(
	t *testing.T, marker string, write func() error, isApplied func() bool, unblock func(),
) error {
	t.Helper()
	r.marker.Store(&marker)
	result := make(chan error, 1)
	go func() { result <- write() }()

	waitUntil(t, "the write", isApplied)
	require.Nil(t, r.marker.Load(), "the response was not lost")
	unblock()
	return <-result
}

// openRelayed returns one journal behind a relay, and one with a direct connection.
func openRelayed(t *testing.T, e *etcdNodes) (r *etcdRelay, relayed, direct *etcdjournal.Journal) {
	t.Helper()
	cfg := e.journalConfig()
	r = startEtcdRelay(t, e.nodes[0])
	direct = openJournal(t, cfg)
	cfg.Endpoints = []string{r.url}
	return r, openJournal(t, cfg), direct
}

func testLostResponses(t *testing.T, e *etcdNodes) {
	r, j, other := openRelayed(t, e)
	ctx := testContext(t)
	require.NoError(t, other.Release(ctx, beginRun(t, other, "r1")))
	head := func() journal.RunSummary {
		heads, _ := other.Find(ctx, journal.Query{})
		return append(heads, journal.RunSummary{})[0]
	}

	var lease journal.Lease
	acquire := func() (err error) {
		lease, err = j.Acquire(ctx, "r1", "r1", "second")
		return err
	}
	isAcquired := func() bool { return head().Owner == "second" }
	require.NoError(t, r.loseResponse(t, "second", acquire, isAcquired, r.closeConnections))
	require.EqualValues(t, 2, lease.Epoch)

	intent := journal.Record{Type: journal.RecordIntent, Step: "wipe"}
	appendIntent := func() error { return j.Append(ctx, lease, intent) }
	isAppended := func() bool { return head().Rev == 2 }
	require.NoError(t, r.loseResponse(t, "wipe", appendIntent, isAppended, r.closeConnections))
	require.NoError(t, appendIntent())
	require.Equal(t, 3, countRecords(t, other, "r1"), "the plan and two intents")

	countRequests := func() int { requests, _ := other.Signals(ctx, "r1"); return len(requests) }
	signal := func() error { return j.Signal(ctx, "r1", journal.Request{Reason: "lunch"}) }
	isSignaled := func() bool { return countRequests() > 0 }
	require.NoError(t, r.loseResponse(t, "lunch", signal, isSignaled, r.closeConnections))
	require.Equal(t, 1, countRequests())
}

func testUnknownOutcome(t *testing.T, e *etcdNodes) {
	r, j, other := openRelayed(t, e)
	lease := beginRun(t, j, "r1")
	intent := journal.Record{Type: journal.RecordIntent, Step: "wipe"}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()

	err := r.loseResponse(t, "wipe", func() error { return j.Append(ctx, lease, intent) },
		func() bool { records, _ := other.Records(ctx, "r1"); return len(records) == 2 }, interrupt)
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
	r.closeConnections()

	require.ErrorIs(t, j.CheckLease(t.Context(), lease), lifecycle.Conflict)
	require.ErrorIs(t, j.Append(t.Context(), lease, intent), lifecycle.Conflict)

	require.NoError(t, j.Release(t.Context(), lease))
	lease, err = j.Acquire(t.Context(), "r1", "r1", "first")
	require.NoError(t, err)
	require.NoError(t, j.Append(t.Context(), lease, intent))
	require.Equal(t, 3, countRecords(t, other, "r1"))
}

func testFailedRelease(t *testing.T, e *etcdNodes) {
	cfg := e.journalConfig()
	r := startEtcdRelay(t, e.nodes[0])
	other := openJournal(t, cfg)
	cfg.Endpoints = []string{r.url}
	cfg.Timeout = 6 * time.Second // two attempts, and far less than the lease
	j := openJournal(t, cfg)
	released, kept := beginRun(t, j, "r1"), beginRun(t, j, "r2")

	r.isDown.Store(true)
	r.closeConnections()
	var outage error
	var wg sync.WaitGroup
	wg.Go(func() { outage = j.CheckLease(t.Context(), kept) })
	require.NoError(t, j.Release(t.Context(), released))
	wg.Wait()
	require.ErrorIs(t, outage, lifecycle.Unavailable)
	require.ErrorAs(t, outage, new(*journal.OutageError))
	_, err := other.Acquire(t.Context(), "r1", "r1", "second")
	require.ErrorIs(t, err, lifecycle.Conflict)

	r.isDown.Store(false)
	waitUntil(t, "the release", func() bool {
		_, err := other.Acquire(t.Context(), "r1", "r1", "second")
		return err == nil
	})
	require.NoError(t, j.CheckLease(t.Context(), kept), "the lease of the process has not expired")
}

func testNewSession(t *testing.T, e *etcdNodes) {
	cfg := e.journalConfig()
	j := openJournal(t, cfg)
	old := beginRun(t, j, "r1")

	e.expireLease(t, cfg, "")
	require.ErrorIs(t, j.CheckLease(t.Context(), old), lifecycle.Conflict)

	lease, err := j.Acquire(t.Context(), "r1", "r1", "first")
	require.NoError(t, err)
	require.NoError(t, j.Release(t.Context(), old))
	require.NoError(t, j.CheckLease(t.Context(), lease))
}

// randomFacts returns JSON of about that size, which hardly compresses.
func randomFacts(size int) []byte {
	noise := make([]byte, size*3/4)
	_, _ = rand.Read(noise)
	text, _ := json.Marshal(noise)
	return text
}

func hostNames(n int) []string {
	hosts := make([]string, n)
	for i := range hosts {
		hosts[i] = fmt.Sprintf("nid%06d", i+1)
	}
	return hosts
}

func testLargePlans(t *testing.T, e *etcdNodes) {
	j := openJournal(t, e.journalConfig())
	r := &scheduler.Rollout{ID: "large", Rollout: rollout.Rollout{Hosts: hostNames(50_000)}}
	require.NoError(t, r.Create(t.Context(), engine.WithJournal(j)))
	status, err := scheduler.Load(t.Context(), j, r.ID)
	require.NoError(t, err)
	require.Len(t, status.Hosts.Hosts, len(r.Hosts))

	lease, err := j.Acquire(t.Context(), "r1", "r1", "first")
	require.NoError(t, err)
	for _, size := range []int{2_300_000, 4_000_000} { // refused by the server, and by the client
		err = j.Append(t.Context(), lease, planRecord("r1", randomFacts(size)...))
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
	}
	require.NoError(t, j.Append(t.Context(), lease, planRecord("r1")))
}

func testDamagedKeys(t *testing.T, e *etcdNodes) {
	cfg := e.journalConfig()
	c := e.newClient(t)
	ctx := testContext(t)
	j := openJournal(t, cfg)
	lease := beginRun(t, j, "r1")
	require.NoError(t, j.Append(ctx, lease, journal.Record{Type: journal.RecordResume}))
	first := cfg.Prefix + "run/r1/record/0000000001"

	wantByValue := map[string]lifecycle.Kind{
		`{`:                              lifecycle.Internal,
		`{"v":1,"run":"r1","rev":"one"}`: lifecycle.Internal,
		`{"v":99}`:                       lifecycle.Precondition, // written by a newer version
	}
	for value, kind := range wantByValue {
		_, putRecord := c.Put(ctx, first, value)
		_, putHead := c.Put(ctx, cfg.Prefix+"live/open/r1", value)
		require.NoError(t, errors.Join(putRecord, putHead))

		_, err := j.Records(ctx, "r1")
		require.ErrorIs(t, err, kind)
		require.ErrorContains(t, err, first)
		for _, q := range []journal.Query{{}, {Open: true}, {Target: "r1"}} {
			heads, err := j.Find(ctx, q)
			require.NoError(t, err)
			require.Len(t, heads, 1)
			require.Equal(t, "r1", heads[0].Run)
			require.ErrorIs(t, heads[0].Err, kind)
		}
	}

	_, err := c.Delete(ctx, first)
	require.NoError(t, err)
	_, err = j.Records(ctx, "r1")
	require.ErrorIs(t, err, lifecycle.Internal)

	_, err = c.Delete(ctx, cfg.Prefix+"run/r1/record/0000000002") // as after the restore of a snapshot
	require.NoError(t, err)
	require.ErrorIs(t, j.Append(ctx, lease, journal.Record{Type: journal.RecordResume}), lifecycle.Conflict)
}

func testSharedHostKeys(t *testing.T, e *etcdNodes) {
	cfg := e.journalConfig()
	node := lifecycle.Node{Name: "ncn-w001"}
	j, other := openJournal(t, cfg), openJournal(t, cfg)
	for _, want := range [][]string{nil, {"ssh-ed25519 AAAA", "ssh-rsa BBBB"}, {"ssh-ed25519 CCCC"}} {
		if want != nil {
			require.NoError(t, j.SetHostKeys(t.Context(), node, want))
		}

		keys, err := other.HostKeys(t.Context(), node)
		require.NoError(t, err)
		require.Equal(t, want, keys)
	}
}

func testWrongCertificate(t *testing.T, e *etcdNodes) {
	cfg := e.journalConfig()
	cfg.Credentials.(secrets)[etcdjournal.CACredential] = lifecycle.Credential{
		Password: lifecycle.NewSecret(newAuthority(t).pem),
	}

	_, err := openJournal(t, cfg).Find(t.Context(), journal.Query{})

	require.ErrorIs(t, err, lifecycle.Denied)
	require.ErrorContains(t, err, etcdjournal.CACredential)
}

func testJournalMembers(t *testing.T, e *etcdNodes) {
	var want []journal.Member
	for _, m := range e.waitHealthy() {
		_, peer, _ := strings.Cut(m.Peer, "://")
		_, client, _ := strings.Cut(e.findMember(m.Name).https, "://")
		want = append(want, journal.Member{Name: m.Name, Addrs: []string{peer, client}, EtcdID: m.ID})
	}

	members, err := openJournal(t, e.journalConfig()).Members(t.Context())

	require.NoError(t, err)
	require.ElementsMatch(t, want, members)
}

func testMemberHangs(t *testing.T, e *etcdNodes) {
	j := openJournal(t, e.journalConfig())
	lease := beginRun(t, j, "r1")
	require.NoError(t, e.Pause("etcd-3"))
	defer func() { require.NoError(t, e.Resume("etcd-3")) }()

	for range len(e.nodes) { // the client takes the members in turn
		require.NoError(t, j.Append(t.Context(), lease, journal.Record{Type: journal.RecordResume}))
	}

	require.Equal(t, 1+len(e.nodes), countRecords(t, j, "r1"))
}

func testFullQuota(t *testing.T, e *etcdNodes) {
	j := openJournal(t, e.journalConfig())
	ctx := testContext(t)
	lease := beginRun(t, j, "r1")

	var err error
	for err == nil {
		err = j.Append(ctx, lease, planRecord("r1", randomFacts(50_000)...))
	}

	require.ErrorAs(t, err, new(*journal.OutageError))
	require.ErrorContains(t, err, "quota")
	_, err = j.Acquire(ctx, "r2", "r2", "first")
	require.ErrorIs(t, err, lifecycle.Unavailable)

	require.Greater(t, countRecords(t, j, "r1"), 10, "reading still works")
	for _, q := range []journal.Query{{}, {Target: "r1"}} { // etcd 3.4 refuses transactions that only read
		heads, err := j.Find(ctx, q)
		require.NoError(t, err)
		require.Len(t, heads, 1)
	}

	size, quota, err := j.SizeAndQuota(ctx)
	require.ErrorAs(t, err, new(*journal.OutageError))
	require.EqualValues(t, 2_000_000, quota)
	require.Greater(t, size, quota/2)
}
