package etcd_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/bits"
	"math/rand/v2"
	"slices"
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
		cluster := memetcd.New(newHealthyVoters(3)...)
		etcdtest.Run(t, cluster, cluster)
	})
}

// The fault tolerance agrees with measurements on real etcd.
func TestToleranceTable(t *testing.T) {
	tests := []struct {
		voters                        int
		allUp, oneRemoved, oneJoining int // how many more voters may fail
		wantLeaveErr                  error
	}{
		{voters: 2, allUp: 0, oneRemoved: 0, oneJoining: -1, wantLeaveErr: lifecycle.Precondition},
		{voters: 3, allUp: 1, oneRemoved: 0, oneJoining: 0},
		{voters: 4, allUp: 1, oneRemoved: 1, oneJoining: 0},
		{voters: 5, allUp: 2, oneRemoved: 1, oneJoining: 1},
		{voters: 6, allUp: 2, oneRemoved: 2, oneJoining: 1},
		{voters: 7, allUp: 3, oneRemoved: 2, oneJoining: 2},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.voters, " voters"), func(t *testing.T) {
			members := newHealthyVoters(tt.voters)
			removed := members[1:]
			joining := slices.Concat(removed, []etcd.Member{{ID: 99, Peer: members[0].Peer}})

			require.Equal(t, tt.allUp, etcd.FaultTolerance(members))
			require.Equal(t, tt.oneRemoved, etcd.FaultTolerance(removed))
			require.Equal(t, tt.oneJoining, etcd.FaultTolerance(joining))

			current, duringRebuild := etcd.PredictTolerance(members, members)
			require.Equal(t, tt.allUp, current)
			require.Equal(t, slices.Repeat([]int{tt.oneJoining}, tt.voters), duringRebuild)

			require.ErrorIs(t, etcd.CheckCanLeave(members, members[0]), tt.wantLeaveErr)
		})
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
		rejoining := slices.Concat(members[1:], []etcd.Member{{Peer: m.Peer}})
		require.GreaterOrEqual(t, bruteForceTolerance(rejoining), 0, "%+v", members)
		for _, other := range members[1:] {
			require.True(t, other.Healthy, "%+v", members)
			require.NotEmpty(t, other.Name, "%+v", members)
			require.False(t, other.Learner, "%+v", members)
			require.NotEqual(t, m.Peer, other.Peer, "%+v", members)
		}
	}

	require.Greater(t, allowed, 1000, "enough random clusters must allow a member to leave")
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
	tests := map[string]struct {
		members int
		change  func([]etcd.Member)
		want    string
	}{
		"the last member":  {members: 1, want: "last member"},
		"a cluster of two": {members: 2, want: "cluster of two"},
		"another is unhealthy": {
			members: 3,
			change:  func(m []etcd.Member) { m[1].Healthy, m[1].Reason = false, "alarm NOSPACE" },
			want:    "ncn-m002 (2) is not healthy: alarm NOSPACE",
		},
		"another is unknown": {
			members: 3,
			change:  func(m []etcd.Member) { m[1].Healthy = false },
			want:    "health of ncn-m002 (2) is unknown",
		},
		"another is not started": {
			members: 3,
			change:  func(m []etcd.Member) { m[1].Name = "" },
			want:    "https://10.252.1.5:2380 (2) was added and has not started",
		},
		"another is a learner": {
			members: 4, change: func(m []etcd.Member) { m[1].Learner = true }, want: "learner",
		},
		"a duplicate name": {
			members: 4, change: func(m []etcd.Member) { m[1].Name = m[2].Name }, want: "duplicate",
		},
		"a duplicate peer URL": {
			members: 4, change: func(m []etcd.Member) { m[1].Peer = m[0].Peer }, want: "duplicate",
		},
		"a duplicate ID": {members: 4, change: func(m []etcd.Member) { m[1].ID = m[2].ID }, want: "duplicate"},
		"the quorum is lost": {
			members: 3,
			change:  func(m []etcd.Member) { m[1].Healthy, m[2].Healthy = false, false },
			want:    "ncn-m003",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			members := newHealthyVoters(tt.members)
			m := members[0]
			if tt.change != nil {
				tt.change(members)
			}

			err := etcd.CheckCanLeave(members, m)

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, tt.want)
		})
	}

	moved := newHealthyVoters(3)
	moved[0].Peer = "https://10.252.1.99:2380"
	require.ErrorIs(t, etcd.CheckCanLeave(moved, newHealthyVoters(3)[0]), lifecycle.Conflict)
}

func TestFindMember(t *testing.T) {
	members := newHealthyVoters(3)
	members[1].Name = ""
	const unknownPeer = "https://10.252.1.99:2380"
	tests := map[string]struct {
		name, peer string
		wantID     uint64
		kind       lifecycle.Kind
	}{
		"started":               {name: "ncn-m001", peer: members[0].Peer, wantID: 1},
		"not started":           {name: "ncn-m002", peer: members[1].Peer, wantID: 2},
		"no member":             {name: "ncn-m004", peer: unknownPeer, kind: lifecycle.NotFound},
		"only the name matches": {name: "ncn-m001", peer: unknownPeer, kind: lifecycle.Conflict},
		"URL of another node":   {name: "ncn-m004", peer: members[0].Peer, kind: lifecycle.Conflict},
		"two members match":     {name: "ncn-m001", peer: members[2].Peer, kind: lifecycle.Conflict},
		"no name":               {peer: members[0].Peer, kind: lifecycle.Invalid},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			m, err := etcd.FindMember(members, tt.name, tt.peer)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.wantID, m.ID)
		})
	}
}

// withThreeMembers runs f in a synctest bubble, on a cluster of three members.
func withThreeMembers(t *testing.T, f func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := memetcd.New(newHealthyVoters(3)...)
		members, err := cluster.Members(t.Context())
		require.NoError(t, err)
		f(t, cluster, members)
	})
}

// replaceMember removes a member, erases its data, and adds it again.
func replaceMember(
	ctx context.Context, cluster etcd.Cluster, old etcd.Member, erase func(context.Context) error,
) (etcd.Member, error) {
	if err := etcd.RemoveMemberSafely(ctx, cluster, old); err != nil {
		return etcd.Member{}, err
	}
	if err := erase(ctx); err != nil {
		return etcd.Member{}, err
	}
	return etcd.AddMemberIfAbsent(ctx, cluster, old.Peer, old.ID)
}

// After a lost response, there is exactly one member per master.
func TestLostResponses(t *testing.T) {
	for _, call := range []memetcd.Call{memetcd.CallAdd, memetcd.CallRemove, memetcd.CallMembers} {
		for _, takesEffect := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, effect %v", call, takesEffect), func(t *testing.T) {
				withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
					lost := 0
					cluster.Hook = func(_ context.Context, current memetcd.Call, effect func() error) error {
						if current != call || lost == 2 {
							return effect()
						}
						lost++
						if takesEffect {
							_ = effect()
						}
						return lifecycle.Unknown.Errorf("connection reset")
					}

					joined, err := replaceMember(t.Context(), cluster, members[1],
						func(context.Context) error { return cluster.Erase("ncn-m002") })

					require.NoError(t, err)
					require.Positive(t, lost)
					requireCanRejoin(t, cluster, members[1], joined)
				})
			})
		}
	}
}

// requireCanRejoin checks that a member was replaced by an unstarted one, and starts that.
func requireCanRejoin(t *testing.T, cluster *memetcd.Cluster, old, joined etcd.Member) {
	t.Helper()
	now, err := cluster.Members(t.Context())
	require.NoError(t, err)
	require.Len(t, now, 3)

	m, err := etcd.FindMember(now, old.Name, old.Peer)
	require.NoError(t, err)
	require.Equal(t, joined.ID, m.ID)
	require.NotEqual(t, old.ID, m.ID)
	require.Empty(t, m.Name)
	require.NoError(t, cluster.Start(old.Name))
}

// After a crash before or after any call, both functions can be called again.
func TestRemoveAndAddResumeAfterACrash(t *testing.T) {
	const calls = 5 // members and remove, stop, members and add
	for crash := range 2 * calls {
		crashingCall := crash/2 + 1
		takesEffect := crash%2 == 1
		t.Run(fmt.Sprintf("call %d, effect %v", crashingCall, takesEffect), func(t *testing.T) {
			withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
				ctx, kill := context.WithCancel(t.Context())
				n := 0
				call := func(effect func() error) error {
					n++
					if n != crashingCall {
						return effect()
					}
					defer kill()
					if takesEffect {
						return effect()
					}
					return context.Canceled
				}
				cluster.Hook = func(_ context.Context, _ memetcd.Call, effect func() error) error {
					return call(effect)
				}
				stop := func(context.Context) error { return call(func() error { return cluster.Erase("ncn-m002") }) }

				_, err := replaceMember(ctx, cluster, members[1], stop)
				if crashingCall == calls && takesEffect {
					require.NoError(t, err, "the crash came after the last call")
				} else {
					require.Error(t, err)
				}

				joined, err := replaceMember(t.Context(), cluster, members[1], stop)
				require.NoError(t, err)
				requireCanRejoin(t, cluster, members[1], joined)
			})
		})
	}
}

// A request without a response is Unknown if the members cannot be read again (I9).
func TestOutcomeUnknown(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
		isUnreachable := false
		cluster.Hook = func(_ context.Context, call memetcd.Call, effect func() error) error {
			if call != memetcd.CallMembers {
				isUnreachable = true
				_ = effect()
				return lifecycle.Unknown.Errorf("connection reset")
			}
			if isUnreachable {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return effect()
		}

		require.ErrorIs(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[0]), lifecycle.Unknown)

		cluster.Hook = nil
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[0]))
	})
}

// RemoveMemberSafely waits for other members that are down, and then names them.
func TestLeaveWaitsForOtherMembers(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
		require.NoError(t, cluster.Stop("ncn-m003"))
		began := time.Now()

		err := etcd.RemoveMemberSafely(t.Context(), cluster, members[1])

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "ncn-m003")
		require.Equal(t, time.Minute, time.Since(began))

		time.AfterFunc(10*time.Second, func() { _ = cluster.Start("ncn-m003") })
		require.NoError(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[1]))
	})
}

func TestPermanentRefusalsDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := memetcd.New(newHealthyVoters(2)...)
		members, err := cluster.Members(t.Context())
		require.NoError(t, err)
		began := time.Now()

		require.ErrorContains(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[0]), "cluster of two")
		require.Zero(t, time.Since(began))
	})
}

// A node can join while another voter is down, if the cluster keeps its quorum.
func TestJoinWithAnotherVoterDown(t *testing.T) {
	t.Run("five members keep their quorum", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := memetcd.New(newHealthyVoters(5)...)
			members, err := cluster.Members(t.Context())
			require.NoError(t, err)
			time.Sleep(10 * time.Second)
			require.NoError(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[0]))
			require.NoError(t, cluster.Stop("ncn-m002"))

			_, err = etcd.AddMemberIfAbsent(t.Context(), cluster, members[0].Peer, members[0].ID)
			require.NoError(t, err)
		})
	})

	t.Run("three members must wait", func(t *testing.T) {
		withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
			require.NoError(t, etcd.RemoveMemberSafely(t.Context(), cluster, members[0]))
			require.NoError(t, cluster.Stop("ncn-m002"))

			_, err := etcd.AddMemberIfAbsent(t.Context(), cluster, members[0].Peer, members[0].ID)
			require.ErrorIs(t, err, lifecycle.Unavailable)
			require.ErrorContains(t, err, "ncn-m002")

			time.AfterFunc(20*time.Second, func() { _ = cluster.Start("ncn-m002") })
			_, err = etcd.AddMemberIfAbsent(t.Context(), cluster, members[0].Peer, members[0].ID)
			require.NoError(t, err)
		})
	})
}

// An erased member never comes back under its old ID.
func TestJoinRefusesTheOldID(t *testing.T) {
	withThreeMembers(t, func(t *testing.T, cluster *memetcd.Cluster, members []etcd.Member) {
		require.NoError(t, cluster.Erase("ncn-m001"))
		require.ErrorIs(t, cluster.Start("ncn-m001"), lifecycle.Conflict, "the fake refuses; real etcd would start")

		_, err := etcd.AddMemberIfAbsent(t.Context(), cluster, members[0].Peer, members[0].ID)

		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, "call etcd.RemoveMemberSafely first")
	})
}

func TestInvalidArguments(t *testing.T) {
	cluster := memetcd.New(newHealthyVoters(3)...)

	_, err := etcd.AddMemberIfAbsent(t.Context(), nil, "https://10.252.1.4:2380", 0)
	require.ErrorIs(t, err, lifecycle.Invalid, "no cluster")

	_, err = etcd.AddMemberIfAbsent(t.Context(), cluster, "", 0)
	require.ErrorIs(t, err, lifecycle.Invalid, "no peer URL")

	err = etcd.RemoveMemberSafely(t.Context(), cluster, etcd.Member{Peer: "https://10.252.1.4:2380"})
	require.ErrorIs(t, err, lifecycle.Invalid, "no member ID")
}

func TestCheckSnapshot(t *testing.T) {
	tests := map[string]struct {
		pages   int
		wantErr error
	}{
		"empty database": {pages: 0, wantErr: lifecycle.Invalid},
		"1 page":         {pages: 1},
		"8 pages":        {pages: 8},
		"300 pages":      {pages: 300},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			data := bytes.Repeat([]byte("0123456789abcdef"), tt.pages*512/16)
			sum := sha256.Sum256(data)
			whole := string(data) + string(sum[:])

			readers := []io.Reader{
				strings.NewReader(whole), iotest.HalfReader(strings.NewReader(whole)),
				iotest.DataErrReader(strings.NewReader(whole)),
			}
			for _, r := range readers {
				size, err := etcd.VerifySnapshotChecksum(r)
				require.ErrorIs(t, err, tt.wantErr)
				require.EqualValues(t, len(whole), size)
			}

			damagedCopies := []string{
				"", whole[:len(whole)-1], whole[:len(data)], whole + "x", "x" + whole[1:], whole + whole,
			}
			for _, damaged := range damagedCopies {
				_, err := etcd.VerifySnapshotChecksum(iotest.OneByteReader(strings.NewReader(damaged)))
				require.ErrorIs(t, err, lifecycle.Invalid)
			}
		})
	}

	_, err := etcd.VerifySnapshotChecksum(iotest.ErrReader(io.ErrClosedPipe))
	require.ErrorIs(t, err, io.ErrClosedPipe)
}
