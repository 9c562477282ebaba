package itest_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdtest"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// etcdNode is a machine with etcd. Clients with certificates use its https URL, and the test's
// writer its http URL.
type etcdNode struct {
	name, peer, https, http, dir string
	process                      *process
}

// etcdNodes are the machines of a cluster of real members.
type etcdNodes struct {
	t          *testing.T
	binary     string
	flags      []string
	certs      string // directory
	client, ca lifecycle.Credential
	nodes      []*etcdNode
	cluster    etcd.Cluster
}

// TestEtcd runs package etcd against three real members, each a process of its own.
func TestEtcd(t *testing.T) {
	level.SkipUnlessFull(t, "waits for elections in real time")

	e := startEtcd(t, buildCommand(t, "./etcdmember"), []string{"ncn-m001", "ncn-m002", "ncn-m003"},
		"--heartbeat-interval", "300", "--election-timeout", "3000") // tolerates a busy machine

	tests := []struct {
		name string
		run  func(*testing.T, *etcdNodes)
	}{
		{"conformance", func(t *testing.T, e *etcdNodes) { etcdtest.Run(t, e.cluster, e) }},
		{"members are rebuilt under writes", testRebuildUnderWrites},
		{"the leader hands over before its removal", testLeaderHandsOver},
		{"other voters fail", testOtherVotersFail},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			began := time.Now()
			test.run(t, e)
			t.Logf("took %v", time.Since(began).Round(time.Second))
		})
	}
}

// CSM runs etcd 3.4, which is several releases older than the client.
func TestOldestEtcd(t *testing.T) {
	level.SkipUnlessFull(t, "waits for elections in real time")

	e := startJournalEtcd(t, findCondaProgram(t, "etcd-3.4.16", "etcd"), 3,
		"--heartbeat-interval", "300", "--election-timeout", "3000") // tolerates a busy machine

	t.Run("journal", func(t *testing.T) { testJournalConformance(t, e) })
	t.Run("members of the journal", func(t *testing.T) { testJournalMembers(t, e) })
	t.Run("membership", func(t *testing.T) { etcdtest.Run(t, e.cluster, e) })
}

// startEtcd starts a new cluster, and passes the flags to each member.
func startEtcd(t *testing.T, binary string, names []string, flags ...string) *etcdNodes {
	t.Helper()
	dir := t.TempDir()
	e := &etcdNodes{t: t, binary: binary, flags: flags, certs: dir}

	ca := newAuthority(t)
	cert, key := ca.issueCertificate("server")
	for file, text := range map[string]string{"ca.crt": ca.pem, "server.crt": cert, "server.key": key} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
	}

	var endpoints []string
	for _, name := range names {
		n := &etcdNode{
			name:  name,
			dir:   filepath.Join(dir, name),
			peer:  "http://127.0.0.1:" + freePort(t, "tcp"),
			https: "https://127.0.0.1:" + freePort(t, "tcp"),
			http:  "http://127.0.0.1:" + freePort(t, "tcp"),
		}
		e.nodes = append(e.nodes, n)
		endpoints = append(endpoints, n.https)
	}
	for _, n := range e.nodes {
		e.startMember(n, "new")
	}

	cert, key = ca.issueCertificate("client")
	e.client = lifecycle.Credential{Username: cert, Password: lifecycle.NewSecret(key)}
	e.ca = lifecycle.Credential{Password: lifecycle.NewSecret(ca.pem)}
	e.cluster = etcdv3.New(etcdv3.Config{
		Endpoints: endpoints, Credentials: secrets{etcdv3.ClientCredential: e.client, etcdv3.CACredential: e.ca},
	})
	return e
}

func (e *etcdNodes) startMember(n *etcdNode, state string) {
	e.t.Helper()
	var all []string
	for _, node := range e.nodes {
		all = append(all, node.name+"="+node.peer)
	}

	n.process = startProcess(e.t, n.dir+".log", e.binary, append([]string{
		"--name", n.name, "--data-dir", n.dir,
		"--listen-peer-urls", n.peer, "--initial-advertise-peer-urls", n.peer,
		"--listen-client-urls", n.https + "," + n.http, "--advertise-client-urls", n.https,
		"--initial-cluster", strings.Join(all, ","), "--initial-cluster-state", state,
		"--client-cert-auth", "--trusted-ca-file", e.certs + "/ca.crt", "--cert-file", e.certs + "/server.crt",
		"--key-file", e.certs + "/server.key",
		"--unsafe-no-fsync", // no machine loses its power here
	}, e.flags...)...)
}

func (e *etcdNodes) findMember(name string) *etcdNode {
	return e.nodes[slices.IndexFunc(e.nodes, func(n *etcdNode) bool { return n.name == name })]
}

func (e *etcdNodes) Start(name string) error {
	n := e.findMember(name)
	if _, err := os.Stat(n.dir); err != nil {
		// A new member exits if the peer that it asks has not applied its addition yet. The health
		// check is a linearizable read, so a healthy peer has.
		waitUntil(e.t, "the other members know "+name, func() bool {
			members, err := e.cluster.Members(e.t.Context())
			return err == nil && !slices.ContainsFunc(members, func(m etcd.Member) bool {
				return !m.Healthy && m.Peer != n.peer
			})
		})
	}

	e.startMember(n, "existing")
	return nil
}

func (e *etcdNodes) Stop(name string) error {
	e.findMember(name).process.stop(e.t)
	return nil
}

func (e *etcdNodes) Erase(name string) error {
	_ = e.Stop(name)
	return os.RemoveAll(e.findMember(name).dir)
}

func (e *etcdNodes) Pause(name string) error {
	return e.findMember(name).process.cmd.Process.Signal(syscall.SIGSTOP)
}

func (e *etcdNodes) Resume(name string) error {
	return e.findMember(name).process.cmd.Process.Signal(syscall.SIGCONT)
}

// waitHealthy waits until all members are healthy.
func (e *etcdNodes) waitHealthy() []etcd.Member {
	e.t.Helper()
	var members []etcd.Member
	require.Eventually(e.t, func() bool {
		var err error
		members, err = e.cluster.Members(e.t.Context())
		return err == nil && len(members) == len(e.nodes) && etcd.FaultTolerance(members) == len(e.nodes)/2
	}, patience, 200*time.Millisecond, "healthy members")
	return members
}

// No acknowledged write is lost while the members are rebuilt one after another (invariant I1).
func testRebuildUnderWrites(t *testing.T, e *etcdNodes) {
	members := e.waitHealthy()
	urls := []string{e.nodes[0].http, e.nodes[1].http, e.nodes[2].http}
	writer := startProcess(t, filepath.Join(t.TempDir(), "acknowledged"), e.binary,
		append([]string{"write"}, urls...)...)

	for _, m := range members {
		before := writer.countInLog(t, "\n")
		waitUntil(t, "more writes", func() bool { return writer.countInLog(t, "\n") >= before+70 })

		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), e.cluster, m))
		require.NoError(t, e.Erase(m.Name))
		joined, err := etcd.AddMemberIfAbsent(t.Context(), e.cluster, m.Peer, m.ID)
		require.NoError(t, err)
		require.NotEqual(t, m.ID, joined.ID)
		require.NoError(t, e.Start(m.Name))
		e.waitHealthy()
	}
	writer.stop(t)

	out, err := exec.Command(e.binary, append([]string{"read"}, urls...)...).Output()
	require.NoError(t, err)
	kept := map[string]bool{}
	for _, key := range strings.Fields(string(out)) {
		kept[key] = true
	}

	log, err := os.ReadFile(writer.log)
	require.NoError(t, err)
	acknowledged := strings.Fields(string(log))
	require.Greater(t, len(acknowledged), 200)
	for _, key := range acknowledged {
		require.True(t, kept[key], "%s was acknowledged and is lost", key)
	}
	t.Logf("%d acknowledged writes, none lost", len(acknowledged))
}

// A leader that is simply removed leaves the others without one until their election timeout.
func testLeaderHandsOver(t *testing.T, e *etcdNodes) {
	const handover = "starts to transfer leadership" // raft logs this on the old leader
	members := e.waitHealthy()
	leader := members[slices.IndexFunc(members, func(m etcd.Member) bool { return e.isLeader(t, m.Name) })]
	process := e.findMember(leader.Name).process
	before := process.countInLog(t, handover)

	require.NoError(t, etcd.RemoveMemberSafely(t.Context(), e.cluster, leader))

	require.Greater(t, process.countInLog(t, handover), before)

	require.NoError(t, e.Erase(leader.Name))
	_, err := etcd.AddMemberIfAbsent(t.Context(), e.cluster, leader.Peer, leader.ID)
	require.NoError(t, err)
	require.NoError(t, e.Start(leader.Name))
	e.waitHealthy()
}

func (e *etcdNodes) isLeader(t *testing.T, name string) bool {
	url := e.findMember(name).http
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()

	status, err := client.Status(testContext(t), url)
	require.NoError(t, err)
	return status.Leader == status.Header.MemberId
}

// oneAttempt is a cluster on which an operation times out when it begins its second attempt.
type oneAttempt struct {
	etcd.Cluster
	attempts int
	expire   func()
}

func (e *etcdNodes) limitToOneAttempt(t *testing.T) (context.Context, etcd.Cluster) {
	ctx, expire := withManualDeadline(t)
	return ctx, &oneAttempt{Cluster: e.cluster, expire: expire}
}

func (a *oneAttempt) Members(ctx context.Context) ([]etcd.Member, error) {
	a.attempts++
	if a.attempts == 1 {
		return a.Cluster.Members(ctx)
	}
	a.expire()
	<-ctx.Done()
	return nil, ctx.Err()
}

// Fault rows 8 and 9: other voters fail before and after one has left.
func testOtherVotersFail(t *testing.T, e *etcdNodes) {
	members := e.waitHealthy()
	m, other := members[0], members[1]

	require.NoError(t, e.Pause(other.Name))
	ctx, once := e.limitToOneAttempt(t)
	err := etcd.RemoveMemberSafely(ctx, once, m)
	require.ErrorIs(t, err, lifecycle.Timeout)
	// If the paused member was the leader, the error may list the endpoints instead of the members.
	require.Regexp(t, other.Name+"|"+e.findMember(other.Name).https, err.Error())

	require.NoError(t, e.Resume(other.Name))
	e.waitHealthy() // no member has been removed
	require.NoError(t, etcd.RemoveMemberSafely(t.Context(), e.cluster, m))
	require.NoError(t, e.Erase(m.Name))

	require.NoError(t, e.Stop(other.Name)) // one of two: the quorum is lost
	ctx, once = e.limitToOneAttempt(t)
	_, err = etcd.AddMemberIfAbsent(ctx, once, m.Peer, m.ID)
	require.ErrorIs(t, err, lifecycle.Timeout)
	require.ErrorContains(t, err, e.findMember(other.Name).https)

	require.NoError(t, e.Start(other.Name))
	_, err = etcd.AddMemberIfAbsent(t.Context(), e.cluster, m.Peer, m.ID)
	require.NoError(t, err)
	require.NoError(t, e.Start(m.Name))
	e.waitHealthy()
}
