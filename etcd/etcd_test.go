package etcd_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/bits"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdtest"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memetcd"
)

// newHealthyVoters returns n healthy members: ncn-m001, …
func newHealthyVoters(n int) []etcd.Member {
	members := make([]etcd.Member, n)
	for i := range members {
		members[i] = etcd.Member{
			ID: uint64(i + 1), Name: fmt.Sprintf("ncn-m%03d", i+1), Peer: fmt.Sprintf("https://10.252.1.%d:2380", i+4),
			Healthy: true,
		}
	}
	return members
}

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := memetcd.New(newHealthyVoters(3)...)
		etcdtest.Run(t, c, c)
	})
}

// The fault tolerance agrees with measurements on real etcd.
func TestToleranceTable(t *testing.T) {
	for n, want := range map[int][3]int{
		2: {0, 0, -1}, 3: {1, 0, 0}, 4: {1, 1, 0}, 5: {2, 1, 1}, 6: {2, 2, 1}, 7: {3, 2, 2},
	} {
		members := newHealthyVoters(n)
		removed := members[1:]
		joining := append(removed[:n-1:n-1], etcd.Member{ID: 99, Peer: members[0].Peer})
		require.Equal(t, want, [3]int{
			etcd.FaultTolerance(members), etcd.FaultTolerance(removed), etcd.FaultTolerance(joining),
		}, "%d members", n)
		now, while := etcd.PredictTolerance(members, members)
		require.Equal(t, want[0], now)
		for _, tolerance := range while {
			require.Equal(t, want[2], tolerance)
		}
		require.Equal(t, want[2] >= 0, etcd.CheckCanLeave(members, members[0]) == nil, "%d members", n)
	}
}

// bruteForceTolerance returns the largest n for which any n failed voters leave a majority, by
// trying all combinations.
func bruteForceTolerance(members []etcd.Member) int {
	var up []bool
	for _, m := range members {
		if !m.Learner {
			up = append(up, m.Healthy && m.Name != "")
		}
	}
	tolerance := len(up)
	for failing := range 1 << len(up) {
		alive, failed := 0, 0
		for i, ok := range up {
			switch {
			case ok && failing>>i&1 == 1:
				failed++
			case ok:
				alive++
			}
		}
		if 2*alive <= len(up) && failed == bits.OnesCount(uint(failing)) {
			tolerance = min(tolerance, failed-1)
		}
	}
	return tolerance
}

// A member may leave only if the cluster keeps its quorum until the member is back (I1).
func TestRandomMembers(t *testing.T) {
	const seed = 16
	r := rand.New(rand.NewPCG(seed, seed))
	allowed := 0
	for range 20_000 {
		members := newHealthyVoters(1 + r.IntN(7))
		for i := range members {
			switch m := &members[i]; r.IntN(12) {
			case 0:
				m.Name, m.Healthy = "", false
			case 1:
				m.Healthy = false
			case 2:
				m.Learner = true
			case 3:
				m.Peer = members[r.IntN(len(members))].Peer
			}
		}
		if want := bruteForceTolerance(members); want >= 0 {
			require.Equal(t, want, etcd.FaultTolerance(members), "%+v", members)
		} else {
			require.Negative(t, etcd.FaultTolerance(members), "%+v", members)
		}
		m := members[0]
		if etcd.CheckCanLeave(members, m) != nil {
			continue
		}
		allowed++
		require.GreaterOrEqual(t, bruteForceTolerance(members[1:]), 0, "%+v", members)
		require.GreaterOrEqual(t, bruteForceTolerance(
			append(members[1:len(members):len(members)], etcd.Member{Peer: m.Peer})), 0, "%+v", members)
		for _, other := range members[1:] {
			require.True(t, other.Healthy && other.Name != "" && !other.Learner && other.Peer != m.Peer, "%+v", members)
		}
	}
	require.Greater(t, allowed, 1000)
}

func TestPreviewWithUnavailableMembers(t *testing.T) {
	members := newHealthyVoters(3)
	now, while := etcd.PredictTolerance(members[1:], members) // the first has left already
	require.Equal(t, 0, now)
	require.Equal(t, []int{0, 0, 0}, while)
	members[2].Healthy = false
	now, while = etcd.PredictTolerance(members, members)
	require.Equal(t, 0, now)
	require.Equal(t, []int{-1, -1, 0}, while, "the last one is repaired by its own rebuild")
	require.False(t, members[2].Healthy, "the caller's members stay as they are")
}

func TestCheckCanLeaveRefuses(t *testing.T) {
	for name, row := range map[string]struct {
		members int
		change  func([]etcd.Member) []etcd.Member
		want    string
	}{
		"the last member":  {1, nil, "last member"},
		"a cluster of two": {2, nil, "cluster of two"},
		"another is unhealthy": {
			3, func(m []etcd.Member) []etcd.Member { m[1].Healthy, m[1].Reason = false, "alarm NOSPACE"; return m },
			"ncn-m002 (2) is not healthy: alarm NOSPACE",
		},
		"another is unknown": {
			3, func(m []etcd.Member) []etcd.Member { m[1].Healthy = false; return m },
			"health of ncn-m002 (2) is unknown",
		},
		"another is not started": {
			3, func(m []etcd.Member) []etcd.Member { m[1].Name = ""; return m },
			"https://10.252.1.5:2380 (2) was added and has not started",
		},
		"another is a learner": {4, func(m []etcd.Member) []etcd.Member { m[1].Learner = true; return m }, "learner"},
		"a duplicate name": {
			4, func(m []etcd.Member) []etcd.Member { m[1].Name = m[2].Name; return m }, "duplicate",
		},
		"a duplicate peer URL": {
			4, func(m []etcd.Member) []etcd.Member { m[1].Peer = m[0].Peer; return m }, "duplicate",
		},
		"a duplicate ID": {4, func(m []etcd.Member) []etcd.Member { m[1].ID = m[2].ID; return m }, "duplicate"},
		"the quorum is lost": {
			3, func(m []etcd.Member) []etcd.Member { m[1].Healthy, m[2].Healthy = false, false; return m }, "ncn-m003",
		},
	} {
		t.Run(name, func(t *testing.T) {
			members := newHealthyVoters(row.members)
			m := members[0]
			if row.change != nil {
				members = row.change(members)
			}
			err := etcd.CheckCanLeave(members, m)
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, row.want)
		})
	}
	moved := newHealthyVoters(3)
	moved[0].Peer = "https://10.252.1.99:2380"
	require.ErrorIs(t, etcd.CheckCanLeave(moved, newHealthyVoters(3)[0]), lifecycle.Conflict)
}

func TestFindMember(t *testing.T) {
	members := newHealthyVoters(3)
	members[1].Name = ""
	for _, row := range []struct {
		name, peer string
		want       uint64
		kind       lifecycle.Kind
	}{
		{"ncn-m001", members[0].Peer, 1, ""},
		{"ncn-m002", members[1].Peer, 2, ""}, // has not started
		{"ncn-m004", "https://10.252.1.99:2380", 0, lifecycle.NotFound},
		{"ncn-m001", "https://10.252.1.99:2380", 0, lifecycle.Conflict}, // by name alone
		{"ncn-m004", members[0].Peer, 0, lifecycle.Conflict},            // the URL of another node
		{"ncn-m001", members[2].Peer, 0, lifecycle.Conflict},            // of two members
		{"", members[0].Peer, 0, lifecycle.Invalid},
	} {
		m, err := etcd.FindMember(members, row.name, row.peer)
		require.Equal(t, row.kind, lifecycle.KindOf(err), "%+v: %v", row, err)
		require.Equal(t, row.want, m.ID)
	}
}

// withThreeMembers runs f in a synctest bubble, on a cluster of three members.
func withThreeMembers(t *testing.T, f func(t *testing.T, c *memetcd.Cluster, members []etcd.Member)) {
	synctest.Test(t, func(t *testing.T) {
		c := memetcd.New(newHealthyVoters(3)...)
		members, err := c.Members(t.Context())
		require.NoError(t, err)
		f(t, c, members)
	})
}

// replaceMember removes a member, erases its data, and adds it again.
func replaceMember(
	ctx context.Context, c etcd.Cluster, old etcd.Member, erase func(context.Context) error,
) (etcd.Member, error) {
	if err := etcd.RemoveMemberSafely(ctx, c, old); err != nil {
		return etcd.Member{}, err
	}
	if err := erase(ctx); err != nil {
		return etcd.Member{}, err
	}
	return etcd.AddMemberIfAbsent(ctx, c, old.Peer, old.ID)
}

// After a lost response, there is exactly one member per master.
func TestLostResponses(t *testing.T) {
	for _, call := range []memetcd.Call{memetcd.CallAdd, memetcd.CallRemove, memetcd.CallMembers} {
		for _, had := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, effect %v", call, had), func(t *testing.T) {
				withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
					lost := 0
					c.Hook = func(_ context.Context, now memetcd.Call, effect func() error) error {
						if now != call || lost == 2 {
							return effect()
						}
						lost++
						if had {
							_ = effect()
						}
						return lifecycle.Unknown.Errorf("connection reset")
					}
					joined, err := replaceMember(t.Context(), c, members[1],
						func(context.Context) error { return c.Erase("ncn-m002") })
					require.NoError(t, err)
					require.Positive(t, lost)
					assertPrepared(t, c, members[1], joined)
				})
			})
		}
	}
}

// assertPrepared checks that a member is out and may come back, under another ID.
func assertPrepared(t *testing.T, c *memetcd.Cluster, old, joined etcd.Member) {
	t.Helper()
	now, err := c.Members(t.Context())
	require.NoError(t, err)
	require.Len(t, now, 3)
	m, err := etcd.FindMember(now, old.Name, old.Peer)
	require.NoError(t, err)
	require.Equal(t, joined.ID, m.ID)
	require.NotEqual(t, old.ID, m.ID)
	require.Empty(t, m.Name)
	require.NoError(t, c.Start(old.Name))
}

// After a crash before or after any call, both functions can be called again.
func TestRemoveAndAddResumeAfterACrash(t *testing.T) {
	const calls = 5 // members and remove, stop, members and add
	for crash := range 2 * calls {
		withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
			ctx, kill := context.WithCancel(t.Context())
			n := 0
			call := func(effect func() error) error {
				n++
				if n != crash/2+1 {
					return effect()
				}
				defer kill()
				if crash%2 == 1 {
					return effect()
				}
				return context.Canceled
			}
			c.Hook = func(_ context.Context, _ memetcd.Call, effect func() error) error { return call(effect) }
			stop := func(context.Context) error { return call(func() error { return c.Erase("ncn-m002") }) }
			_, err := replaceMember(ctx, c, members[1], stop)
			require.Equal(t, crash == 2*calls-1, err == nil, "crash %d: %v", crash, err)
			joined, err := replaceMember(t.Context(), c, members[1], stop)
			require.NoError(t, err, "crash %d", crash)
			assertPrepared(t, c, members[1], joined)
		})
	}
}

// A request without a response is Unknown if the members cannot be read again (I9).
func TestOutcomeUnknown(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
		away := false
		c.Hook = func(_ context.Context, call memetcd.Call, effect func() error) error {
			if call != memetcd.CallMembers {
				away = true
				_ = effect()
				return lifecycle.Unknown.Errorf("connection reset")
			}
			if away {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return effect()
		}
		require.ErrorIs(t, etcd.RemoveMemberSafely(t.Context(), c, members[0]), lifecycle.Unknown)
		c.Hook = nil
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), c, members[0]))
	})
}

// Leave waits for other members that are down, and then names them.
func TestLeaveWaitsForOtherMembers(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
		require.NoError(t, c.Stop("ncn-m003"))
		began := time.Now()
		err := etcd.RemoveMemberSafely(t.Context(), c, members[1])
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "ncn-m003")
		require.Equal(t, time.Minute, time.Since(began))
		time.AfterFunc(10*time.Second, func() { _ = c.Start("ncn-m003") })
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), c, members[1]))
	})
}

func TestPermanentRefusalsDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := memetcd.New(newHealthyVoters(2)...)
		members, err := c.Members(t.Context())
		require.NoError(t, err)
		began := time.Now()
		require.ErrorContains(t, etcd.RemoveMemberSafely(t.Context(), c, members[0]), "cluster of two")
		require.Zero(t, time.Since(began))
	})
}

// A node can join while another voter is down, if the cluster keeps its quorum.
func TestJoinWithAnotherVoterDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := memetcd.New(newHealthyVoters(5)...)
		members, err := c.Members(t.Context())
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), c, members[0]))
		require.NoError(t, c.Stop("ncn-m002"))
		_, err = etcd.AddMemberIfAbsent(t.Context(), c, members[0].Peer, members[0].ID)
		require.NoError(t, err)
	})
	withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), c, members[0]))
		require.NoError(t, c.Stop("ncn-m002"))
		_, err := etcd.AddMemberIfAbsent(t.Context(), c, members[0].Peer, members[0].ID)
		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "ncn-m002")
		time.AfterFunc(20*time.Second, func() { _ = c.Start("ncn-m002") })
		_, err = etcd.AddMemberIfAbsent(t.Context(), c, members[0].Peer, members[0].ID)
		require.NoError(t, err)
	})
}

// An erased member never comes back under its old ID.
func TestJoinRefusesTheOldID(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, c *memetcd.Cluster, members []etcd.Member) {
		require.NoError(t, c.Erase("ncn-m001"))
		require.ErrorIs(t, c.Start("ncn-m001"), lifecycle.Conflict, "real etcd starts it")
		_, err := etcd.AddMemberIfAbsent(t.Context(), c, members[0].Peer, members[0].ID)
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, "call etcd.RemoveMemberSafely first")
	})
}

func TestInvalidArguments(t *testing.T) {
	c := memetcd.New(newHealthyVoters(3)...)
	_, join := etcd.AddMemberIfAbsent(t.Context(), nil, "https://10.252.1.4:2380", 0)
	_, noPeer := etcd.AddMemberIfAbsent(t.Context(), c, "", 0)
	for _, err := range []error{
		join, noPeer, etcd.RemoveMemberSafely(t.Context(), c, etcd.Member{Peer: "https://10.252.1.4:2380"}),
	} {
		require.ErrorIs(t, err, lifecycle.Invalid)
	}
}

func TestCheckSnapshot(t *testing.T) {
	for _, pages := range []int{0, 1, 8, 300} {
		data := bytes.Repeat([]byte("0123456789abcdef"), pages*512/16)
		sum := sha256.Sum256(data)
		whole := string(data) + string(sum[:])
		for _, r := range []io.Reader{
			strings.NewReader(whole), iotest.HalfReader(strings.NewReader(whole)),
			iotest.DataErrReader(strings.NewReader(whole)),
		} {
			size, err := etcd.VerifySnapshotChecksum(r)
			require.Equal(t, pages > 0, err == nil, "%d pages: %v", pages, err)
			require.EqualValues(t, len(whole), size)
		}
		for _, damaged := range []string{
			"", whole[:len(whole)-1], whole[:len(data)], whole + "x", "x" + whole[1:], whole + whole,
		} {
			_, err := etcd.VerifySnapshotChecksum(iotest.OneByteReader(strings.NewReader(damaged)))
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
	}
	_, err := etcd.VerifySnapshotChecksum(iotest.ErrReader(io.ErrClosedPipe))
	require.ErrorIs(t, err, io.ErrClosedPipe)
}
