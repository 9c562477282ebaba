package controlplane_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

const (
	passes  lifecycle.Kind = ""
	refused                = lifecycle.Precondition
)

// A testCase is the expected outcome for the master m1, whose member had the ID 1 at planning.
type testCase struct {
	name        string
	members     string // see parseMembers
	given       func(*stubCluster)
	want        lifecycle.Kind
	wantEffects string // changes of the membership and of the etcd service, separated by ", "
}

// parseMembers reads words of the form NAME@PEER#ID. A member without a name has not started, and a
// word that ends in "!" is not healthy. "m1" is short for "m1@p1#1".
func parseMembers(words string) (members []etcd.Member) {
	for word := range strings.FieldsSeq(words) {
		word, isSick := strings.CutSuffix(word, "!")
		name, rest, isLong := strings.Cut(word, "@")
		if !isLong {
			rest = "p" + name[1:] + "#" + name[1:]
		}
		peer, id, _ := strings.Cut(rest, "#")
		m := etcd.Member{ID: uint64(id[0] - '0'), Name: name, Peer: peer, Healthy: name != "" && !isSick}
		members = append(members, m)
	}
	return members
}

// stubCluster is etcd, the inventory of the masters m1 to m3, and the machine m1.
type stubCluster struct {
	etcd.Cluster
	lifecycle.Inventory
	etcd     controlplane.Etcd
	run      stub.Run
	calls    stub.Calls
	members  []etcd.Member
	peers    map[string]string
	isErased bool
	isBroken bool // a restart does not make the member healthy
	effects  []string
}

func newStubCluster(members string, change func(*stubCluster)) *stubCluster {
	c := &stubCluster{members: parseMembers(members), peers: map[string]string{"m1": "p1", "m2": "p2", "m3": "p3"}}
	c.run.Failed = map[string]lifecycle.Kind{"etcd-leave": lifecycle.Unknown}
	c.etcd = controlplane.Etcd{
		Cluster: c, Inventory: c, Member: &controlplane.Member{Peer: "p1", ID: "1"},
		Machine: machine.Machine{Node: lifecycle.Node{Name: "m1"}, Exec: c, BootID: "current"},
		Peers:   func(context.Context, []lifecycle.Node) (map[string]string, error) { return c.peers, c.calls.Next() },
	}
	if change != nil {
		change(c)
	}
	return c
}

func withoutPeerAddresses(c *stubCluster) { c.etcd.Peers = nil }
func rebooted(c *stubCluster)             { c.etcd.Machine.BootID = "earlier" }
func erased(c *stubCluster)               { c.isErased = true }
func noPlannedMember(c *stubCluster)      { c.etcd.Member.ID = "" }

func (c *stubCluster) Nodes(context.Context) ([]lifecycle.Node, error) {
	return []lifecycle.Node{
		{Name: "m1", Role: lifecycle.Master}, {Name: "m2", Role: lifecycle.Master},
		{Name: "m3", Role: lifecycle.Master}, {Name: "w4", Role: lifecycle.Worker},
	}, c.calls.Next()
}

func (c *stubCluster) Members(context.Context) ([]etcd.Member, error) {
	return slices.Clone(c.members), c.calls.Next()
}

func (c *stubCluster) Add(_ context.Context, peer string) (etcd.Member, error) {
	m := etcd.Member{ID: 9, Peer: peer}
	c.members, c.effects = append(c.members, m), append(c.effects, "add "+peer)
	return m, c.calls.Next()
}

func (c *stubCluster) Remove(_ context.Context, id uint64) error {
	c.effects = append(c.effects, fmt.Sprint("remove ", id))
	return c.calls.Next()
}

func (c *stubCluster) Run(_ context.Context, _ lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if action, ok := strings.CutPrefix(cmd.Name, "ncn.etcd-"); ok {
		c.effects = append(c.effects, action)
	}
	if cmd.Name == "ncn.etcd-restart" {
		c.members = parseMembers("m1@p1#9 m2 m3")
		c.members[0].Healthy = !c.isBroken
	}
	return lifecycle.Result{Stdout: []byte("boot current\n")}, c.calls.Next()
}

func (*stubCluster) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*stubCluster) JumpHostBootIDs(context.Context) []string                    { return nil }

// runCases runs the operation for each case. It then repeats the case with each call failing in
// turn, and requires that error to be returned.
func runCases(t *testing.T, run func(context.Context, *stubCluster) error, tests []testCase) {
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newStubCluster(tt.members, tt.given)

				err := run(c.run.Context(t.Context()), c)

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, tt.wantEffects, strings.Join(c.effects, ", "))

				for at := 1; at <= min(c.calls.Count, 10); at++ { // later calls are the polls of a wait
					faulty := newStubCluster(tt.members, tt.given)
					faulty.calls.FailAt = at
					require.ErrorIs(t, run(faulty.run.Context(t.Context()), faulty), stub.Fault, "call %d", at)
				}
			})
		})
	}
}

func TestMemberMustBeKnownAndRemovable(t *testing.T) {
	read := func(ctx context.Context, c *stubCluster) error {
		_, err := c.etcd.ReadRemovableMember(ctx)
		return err
	}

	runCases(t, read, []testCase{
		{name: "healthy", members: "m1 m2 m3", want: passes},
		{name: "healthy, known by names", members: "m1 m2 m3", given: withoutPeerAddresses, want: passes},
		{name: "another member is unhealthy", members: "m1 m2 m3!", want: refused},
		{name: "the member has another address", members: "m1@p7#1 m2 m3", want: lifecycle.Conflict},
		{
			name:    "a master has no address",
			members: "m1 m2 m3",
			given:   func(c *stubCluster) { delete(c.peers, "m3") },
			want:    refused,
		},
		{name: "a member is of no master", members: "m1 m2 m3 w4", given: withoutPeerAddresses, want: refused},
	})
}

func TestPlanRecordsOnlyAStartedMember(t *testing.T) {
	tests := []struct {
		members   string
		change    func(*stubCluster)
		want      controlplane.Member
		isHealthy bool
	}{
		{members: "m2 m1 m3", want: controlplane.Member{Peer: "p1", ID: "1", Tolerance: 1}, isHealthy: true},
		{members: "m2 m1! m3", change: withoutPeerAddresses, want: controlplane.Member{Peer: "p1", ID: "1"}},
		{members: "m2 m1@p1,p7#1! m3", want: controlplane.Member{Peer: "p1", ID: "1"}},
		{members: "m2 m3", want: controlplane.Member{Peer: "p1"}},
		{members: "m2 m3", change: withoutPeerAddresses, want: controlplane.Member{}},
		{members: "m2 m3 @p1#9", want: controlplane.Member{Peer: "p1"}},
		{members: "m2 m3 @p1#9", change: withoutPeerAddresses, want: controlplane.Member{Peer: "p1"}},
	}

	for _, tt := range tests {
		t.Run(tt.members, func(t *testing.T) {
			e := newStubCluster(tt.members, tt.change).etcd

			got, err := e.ReadRemovableMember(t.Context())
			require.NoError(t, err)
			require.Equal(t, tt.want, *got)

			isHealthy, err := e.HasHealthyMember(t.Context())
			require.NoError(t, err)
			require.Equal(t, tt.isHealthy, isHealthy)
		})
	}
}

func TestUnstartedMemberIsNotGivenToOneOfTwoMasters(t *testing.T) {
	got, err := newStubCluster("m2 @p3#9", withoutPeerAddresses).etcd.ReadRemovableMember(t.Context())
	require.ErrorIs(t, err, refused)
	require.Empty(t, got.Peer)
}

func TestFailureToleranceIsTheLowestOfTheRollout(t *testing.T) {
	masters := []string{"m1", "m2", "m3"}
	now, worst, err := newStubCluster("m1 m2 m3!", nil).etcd.FailureTolerance(t.Context(), masters)
	require.NoError(t, err)
	require.Zero(t, now)
	require.Equal(t, -1, worst, "taking down a healthy member loses quorum")

	_, _, err = newStubCluster("m1 m2 m3@p7#3", nil).etcd.FailureTolerance(t.Context(), masters)
	require.ErrorIs(t, err, lifecycle.Conflict)
}

func TestOnlyThePlannedMemberLeaves(t *testing.T) {
	leave := func(ctx context.Context, c *stubCluster) error {
		return stub.Step(ctx, c.etcd.LeaveStep(c.etcd.Machine.CheckSameBoot))
	}

	runCases(t, leave, []testCase{
		{name: "healthy", members: "m1 m2 m3", want: passes, wantEffects: "remove 1"},
		{name: "the check before refuses", members: "m1 m2 m3", given: rebooted, want: refused},
		{name: "another member is unhealthy", members: "m1 m2 m3!", want: refused},
		{name: "the node is back with a new member", members: "m1@p1#9 m2 m3", given: rebooted, want: passes},
		{name: "the plan has no member", members: "m1 m2 m3", given: noPlannedMember, want: passes},
	})
}

func TestEtcdIsStoppedOnlyOnThePlannedBoot(t *testing.T) {
	stop := func(ctx context.Context, c *stubCluster) error { return stub.Step(ctx, c.etcd.StopStep()) }

	runCases(t, stop, []testCase{
		{name: "the same boot", members: "m2 m3", want: passes, wantEffects: "stop"},
		{name: "another boot", members: "m2 m3", given: rebooted, want: refused},
	})
}

func TestVotingMemberIsNotErased(t *testing.T) {
	noAddress := func(c *stubCluster) { c.etcd.Member.Peer = "" }

	runCases(t, func(ctx context.Context, c *stubCluster) error { return c.etcd.CheckMemberRemoved(ctx) }, []testCase{
		{name: "removed", members: "m2 m3", want: passes},
		{name: "added again", members: "@p1#9 m2 m3", want: passes},
		{name: "a member", members: "m1 m2 m3", want: refused},
		{name: "an unhealthy member", members: "m1! m2 m3", want: refused},
		{name: "a member of another name", members: "other@p1#1 m2 m3", want: lifecycle.Conflict},
		{name: "removed, known by name", members: "m2 m3", given: noAddress, want: passes},
		{name: "a member, known by name", members: "m1 m2 m3", given: noAddress, want: refused},
	})
}

func TestMasterJoinsOnlyTheMembersThatItExpects(t *testing.T) {
	join := func(ctx context.Context, c *stubCluster) error { return stub.Step(ctx, c.etcd.JoinStep()) }

	runCases(t, join, []testCase{
		{name: "removed", members: "m2 m3", want: passes, wantEffects: "add p1"},
		{name: "added already", members: "m2 m3 @p1#9", want: passes},
		{name: "the old member has not left", members: "m1 m2 m3", want: lifecycle.Conflict},
		{name: "a further member", members: "m2 m3 m4", want: refused, wantEffects: "add p1"},
		{name: "a further member, and the step is repeated", members: "m2 m3 m4 @p1#9", want: refused},
		{name: "a member has another address", members: "m2 m3@p7#3", want: refused, wantEffects: "add p1"},
	})
}

// After a lost response, the engine asks only Done.
func TestAddedMemberIsFound(t *testing.T) {
	isDone, err := newStubCluster("m2 m3 @p1#9", nil).etcd.JoinStep().Done(t.Context())
	require.NoError(t, err)
	require.True(t, isDone)
}

func TestOnlyAnIntactMasterRejoins(t *testing.T) {
	cleanUp := func(ctx context.Context, c *stubCluster) error {
		gates := gate.Cluster{Etcd: c, NamesMembers: true, PollInterval: 50 * time.Second}
		return stub.Step(ctx, c.etcd.RejoinUnlessErasedStep(gates, func(context.Context) bool { return c.isErased }))
	}

	runCases(t, cleanUp, []testCase{
		{name: "removed", members: "m2 m3", want: passes, wantEffects: "add p1, restart"},
		{name: "added again", members: "m2 m3 @p1#9", want: passes, wantEffects: "restart"},
		{
			name:    "removed by another run",
			members: "m2 m3",
			given:   func(c *stubCluster) { c.run.Failed = nil },
			want:    passes,
		},
		{name: "a member keeps its data", members: "m1! m2 m3", want: passes},
		{name: "a member of another name keeps its data", members: "other@p1#7 m2 m3", want: lifecycle.Conflict},
		{
			name:        "the member stays unhealthy",
			members:     "m2 m3",
			given:       func(c *stubCluster) { c.isBroken = true },
			want:        refused,
			wantEffects: "add p1, restart",
		},
		{name: "erased", members: "m2 m3", given: erased, want: refused},
		{name: "rebooted", members: "m2 m3", given: rebooted, want: refused},
	})
}
