package etcdtest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// Nodes controls the machines of the members, by member name.
type Nodes interface {
	Start(node string) error  // starts etcd, to join the existing cluster if its data directory is empty
	Stop(node string) error   // stops etcd
	Erase(node string) error  // stops etcd and empties its data directory
	Pause(node string) error  // sends SIGSTOP: etcd stops responding, and its connections stay open
	Resume(node string) error // sends SIGCONT
}

// Run tests a cluster of three healthy members, and leaves it with three healthy members.
func Run(tb lifecycle.TB, cluster etcd.Cluster, nodes Nodes) {
	tb.Helper()
	s := suite{TB: tb, cluster: cluster, nodes: nodes}
	members := s.waitAllHealthy()
	if len(members) != 3 {
		s.Fatalf("the suite needs 3 members, got %v", members)
	}

	s.testRejectsInvalidChanges(members)
	s.testCanceledContext(members)
	s.testSnapshot()
	s.testRebuildMember(members[0])
	s.testStoppedMember(s.waitAllHealthy())
	s.testPausedMember(s.waitAllHealthy())
	s.testWithoutQuorum(s.waitAllHealthy())
	s.waitAllHealthy()
}

const (
	waitTimeout  = time.Minute // for elections, and for members that start
	pollInterval = 500 * time.Millisecond
)

type suite struct {
	lifecycle.TB
	cluster etcd.Cluster
	nodes   Nodes
}

// listMembers returns the members as soon as the cluster responds, which may take an election.
func (s suite) listMembers() []etcd.Member {
	s.Helper()
	return s.waitForMembersCondition("a response", func([]etcd.Member) bool { return true })
}

// waitAllHealthy waits until every member is healthy.
func (s suite) waitAllHealthy() []etcd.Member {
	s.Helper()
	return s.waitForMembersCondition("every member to be healthy", func(members []etcd.Member) bool {
		return etcd.FaultTolerance(members) == (len(members)-1)/2
	})
}

func (s suite) waitForMembersCondition(what string, holds func([]etcd.Member) bool) []etcd.Member {
	s.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(pollInterval) {
		members, err := s.cluster.Members(s.Context())
		if err == nil && holds(members) {
			return members
		}
		if time.Now().After(end) {
			s.Fatalf("waited %v for %s: %+v, %v", waitTimeout, what, members, err)
		}
	}
}

func (s suite) requireNoError(what string, err error) {
	s.Helper()
	if err != nil {
		s.Fatalf("%s: %v", what, err)
	}
}

func (s suite) assertErrorKind(what string, err error, want ...lifecycle.Kind) {
	s.Helper()
	for _, k := range want {
		if lifecycle.KindOf(err) == k {
			return
		}
	}
	s.Errorf("%s: kind %q (%v), want one of %q", what, lifecycle.KindOf(err), err, want)
}

func (s suite) testRejectsInvalidChanges(members []etcd.Member) {
	s.Helper()
	_, err := s.cluster.Add(s.Context(), "no URL")
	s.assertErrorKind("Add of a peer that is no URL", err, lifecycle.Invalid)

	// A cluster that has just started refuses all changes, so wait for the final answer.
	for end := time.Now().Add(waitTimeout); ; time.Sleep(100 * time.Millisecond) {
		_, err = s.cluster.Add(s.Context(), members[0].Peer)
		if !errors.Is(err, lifecycle.Precondition) || time.Now().After(end) {
			break
		}
	}
	s.assertErrorKind("Add of a peer URL that a member has", err, lifecycle.Conflict)

	s.assertErrorKind("Remove of an unknown ID", s.cluster.Remove(s.Context(), 12345), lifecycle.NotFound)

	if after := s.listMembers(); len(after) != len(members) {
		s.Errorf("refused calls changed the members from %v to %v", members, after)
	}
}

func (s suite) testCanceledContext(members []etcd.Member) {
	s.Helper()
	ctx, cancel := context.WithCancel(s.Context())
	cancel()

	_, err := s.cluster.Members(ctx)
	s.assertErrorKind("Members under a canceled context", err, lifecycle.Canceled)
	s.assertErrorKind("Remove under a canceled context", s.cluster.Remove(ctx, members[0].ID), lifecycle.Canceled,
		lifecycle.Unknown)

	if after := s.listMembers(); len(after) != len(members) {
		s.Errorf("a call under a canceled context changed the members from %v to %v", members, after)
	}
}

func (s suite) testSnapshot() {
	s.Helper()
	var b bytes.Buffer
	s.requireNoError("Snapshot", s.cluster.Snapshot(s.Context(), &b))
	if _, err := etcd.VerifySnapshotChecksum(&b); err != nil {
		s.Errorf("Snapshot wrote an invalid snapshot: %v", err)
	}

	if err := s.cluster.Snapshot(s.Context(), fullDiskWriter{}); !errors.Is(err, errFull) {
		s.Errorf("Snapshot to a writer that fails: %v, want the writer's error", err)
	}
}

var errFull = errors.New("no space left on device")

type fullDiskWriter struct{}

func (fullDiskWriter) Write([]byte) (int, error) { return 0, errFull }

var _ io.Writer = fullDiskWriter{}

// testRebuildMember removes a member, erases it and adds it again. Removing and adding are each
// done twice, because they must be safe to repeat.
func (s suite) testRebuildMember(m etcd.Member) {
	s.Helper()
	for range 2 {
		s.requireNoError("Leave", etcd.RemoveMemberSafely(s.Context(), s.cluster, m))
	}
	for _, other := range s.listMembers() {
		if other.ID == m.ID || other.Peer == m.Peer {
			s.Fatalf("%v is still a member after Leave", m)
		}
	}

	s.requireNoError("erase "+m.Name, s.nodes.Erase(m.Name))
	joined, err := etcd.AddMemberIfAbsent(s.Context(), s.cluster, m.Peer, m.ID)
	s.requireNoError("Join", err)
	if joined.ID == m.ID || joined.ID == 0 || joined.Name != "" || joined.Peer != m.Peer {
		s.Errorf("Join of %+v returned %+v, want another ID, the same peer URL and no name yet", m, joined)
	}

	again, err := etcd.AddMemberIfAbsent(s.Context(), s.cluster, m.Peer, m.ID)
	s.requireNoError("Join again", err)
	if again.ID != joined.ID {
		s.Errorf("a second Join added another member: %v, then %v", joined, again)
	}

	members := s.listMembers()
	if len(members) != 3 || etcd.FaultTolerance(members) != 0 {
		s.Errorf("with a member that is yet to start: %+v, want 3 members and a tolerance of 0", members)
	}
	for _, other := range members {
		if other.ID != joined.ID {
			s.assertErrorKind("CheckCanLeave of a second member", etcd.CheckCanLeave(members, other),
				lifecycle.Precondition)
			err := s.cluster.Remove(s.Context(), other.ID)
			s.assertErrorKind("Remove of a second member", err, lifecycle.Precondition)
		}
	}

	s.requireNoError("start "+m.Name, s.nodes.Start(m.Name))
	for _, member := range s.waitAllHealthy() {
		isAsJoined := member.ID == joined.ID && member.Name == m.Name
		if member.Peer == m.Peer && !isAsJoined {
			s.Errorf("%v came back as %v, want the member %v", m, member, joined)
		}
	}
}

// testStoppedMember stops a member. The cluster reports that member as down, and no other member
// may leave.
func (s suite) testStoppedMember(members []etcd.Member) {
	s.Helper()
	down := members[1]
	s.requireNoError("stop "+down.Name, s.nodes.Stop(down.Name))
	s.waitMemberDown(down)

	for _, other := range members {
		if other.ID != down.ID {
			err := s.cluster.Remove(s.Context(), other.ID)
			s.assertErrorKind("Remove of a healthy member while another is down", err, lifecycle.Precondition)
		}
	}

	s.requireNoError("start "+down.Name, s.nodes.Start(down.Name))
}

// testPausedMember pauses a member. The cluster reports in time that the member is unreachable.
func (s suite) testPausedMember(members []etcd.Member) {
	s.Helper()
	down := members[2]
	s.requireNoError("pause "+down.Name, s.nodes.Pause(down.Name))
	s.waitMemberDown(down)
	s.requireNoError("resume "+down.Name, s.nodes.Resume(down.Name))
}

// waitMemberDown waits until the cluster reports exactly this member as unhealthy, with a reason.
func (s suite) waitMemberDown(down etcd.Member) {
	s.Helper()
	s.waitForMembersCondition("only "+down.String()+" to be down", func(members []etcd.Member) bool {
		for _, m := range members {
			wantHealthy := m.ID != down.ID
			wantReason := !wantHealthy
			if m.Healthy != wantHealthy || (m.Reason != "") != wantReason {
				return false
			}
		}
		return true
	})
}

// testWithoutQuorum stops two of three members. Calls then fail instead of returning old data.
func (s suite) testWithoutQuorum(members []etcd.Member) {
	s.Helper()
	for _, m := range members[:2] {
		s.requireNoError("stop "+m.Name, s.nodes.Stop(m.Name))
	}

	_, err := s.cluster.Members(s.Context())
	s.assertErrorKind("Members without a quorum", err, lifecycle.Unavailable)
	_, err = s.cluster.Add(s.Context(), "http://127.0.0.1:1")
	s.assertErrorKind("Add without a quorum", err, lifecycle.Unavailable, lifecycle.Precondition, lifecycle.Unknown)

	for _, m := range members[:2] {
		s.requireNoError("start "+m.Name, s.nodes.Start(m.Name))
	}
}
