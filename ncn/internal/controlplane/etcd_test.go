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

// A row is the outcome for the master m1, whose member had the ID 1 at planning.
type row struct {
	name    string
	members string // see parseMembers
	change  func(*world)
	want    lifecycle.Kind
	effects string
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

// world is etcd, the inventory of the masters m1 to m3, and the machine m1.
type world struct {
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

func newWorld(members string, change func(*world)) *world {
	w := &world{members: parseMembers(members), peers: map[string]string{"m1": "p1", "m2": "p2", "m3": "p3"}}
	w.run.Failed = map[string]lifecycle.Kind{"etcd-leave": lifecycle.Unknown}
	w.etcd = controlplane.Etcd{
		Cluster: w, Inventory: w, Member: &controlplane.Member{Peer: "p1", ID: "1"},
		Machine: machine.Machine{Node: lifecycle.Node{Name: "m1"}, Exec: w, BootID: "current"},
		Peers:   func(context.Context, []lifecycle.Node) (map[string]string, error) { return w.peers, w.calls.Next() },
	}
	if change != nil {
		change(w)
	}
	return w
}

func byNames(w *world)         { w.etcd.Peers = nil }
func rebooted(w *world)        { w.etcd.Machine.BootID = "earlier" }
func erased(w *world)          { w.isErased = true }
func noPlannedMember(w *world) { w.etcd.Member.ID = "" }

func (w *world) Nodes(context.Context) ([]lifecycle.Node, error) {
	return []lifecycle.Node{
		{Name: "m1", Role: lifecycle.Master}, {Name: "m2", Role: lifecycle.Master},
		{Name: "m3", Role: lifecycle.Master}, {Name: "w4", Role: lifecycle.Worker},
	}, w.calls.Next()
}

func (w *world) Members(context.Context) ([]etcd.Member, error) {
	return slices.Clone(w.members), w.calls.Next()
}

func (w *world) Add(_ context.Context, peer string) (etcd.Member, error) {
	m := etcd.Member{ID: 9, Peer: peer}
	w.members, w.effects = append(w.members, m), append(w.effects, "add "+peer)
	return m, w.calls.Next()
}

func (w *world) Remove(_ context.Context, id uint64) error {
	w.effects = append(w.effects, fmt.Sprint("remove ", id))
	return w.calls.Next()
}

func (w *world) Run(_ context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if action, ok := strings.CutPrefix(c.Name, "ncn.etcd-"); ok {
		w.effects = append(w.effects, action)
	}
	if c.Name == "ncn.etcd-restart" {
		w.members = parseMembers("m1@p1#9 m2 m3")
		w.members[0].Healthy = !w.isBroken
	}
	return lifecycle.Result{Stdout: []byte("boot current\n")}, w.calls.Next()
}

func (*world) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*world) JumpHostBootIDs(context.Context) []string                    { return nil }

// runRows asks in the world of each row. Each call then fails in turn, and the response must be
// that error.
func runRows(t *testing.T, ask func(context.Context, *world) error, rows []row) {
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(r.members, r.change)
				err := ask(w.run.Context(t.Context()), w)
				require.Equal(t, r.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, r.effects, strings.Join(w.effects, ", "))
				for at := 1; at <= min(w.calls.Count, 10); at++ { // later calls are the polls of a wait
					faulty := newWorld(r.members, r.change)
					faulty.calls.FailAt = at
					require.ErrorIs(t, ask(faulty.run.Context(t.Context()), faulty), stub.Fault, "call %d", at)
				}
			})
		})
	}
}

func TestMemberMustBeKnownAndRemovable(t *testing.T) {
	read := func(ctx context.Context, w *world) error {
		_, err := w.etcd.ReadRemovableMember(ctx)
		return err
	}
	runRows(t, read, []row{
		{"healthy", "m1 m2 m3", nil, passes, ""},
		{"healthy, known by names", "m1 m2 m3", byNames, passes, ""},
		{"another member is sick", "m1 m2 m3!", nil, refused, ""},
		{"the member has another address", "m1@p7#1 m2 m3", nil, lifecycle.Conflict, ""},
		{"a master has no address", "m1 m2 m3", func(w *world) { delete(w.peers, "m3") }, refused, ""},
		{"a member is of no master", "m1 m2 m3 w4", byNames, refused, ""},
	})
}

func TestPlanRecordsOnlyAStartedMember(t *testing.T) {
	for _, tt := range []struct {
		members   string
		change    func(*world)
		want      controlplane.Member
		isHealthy bool
	}{
		{"m2 m1 m3", nil, controlplane.Member{Peer: "p1", ID: "1", Tolerance: 1}, true},
		{"m2 m1! m3", byNames, controlplane.Member{Peer: "p1", ID: "1"}, false},
		{"m2 m1@p1,p7#1! m3", nil, controlplane.Member{Peer: "p1", ID: "1"}, false},
		{"m2 m3", nil, controlplane.Member{Peer: "p1"}, false},
		{"m2 m3", byNames, controlplane.Member{}, false},
		{"m2 m3 @p1#9", nil, controlplane.Member{Peer: "p1"}, false},
		{"m2 m3 @p1#9", byNames, controlplane.Member{Peer: "p1"}, false},
	} {
		e := newWorld(tt.members, tt.change).etcd
		got, err := e.ReadRemovableMember(t.Context())
		require.NoError(t, err, tt.members)
		require.Equal(t, tt.want, *got, tt.members)
		isHealthy, err := e.HasHealthyMember(t.Context())
		require.NoError(t, err)
		require.Equal(t, tt.isHealthy, isHealthy, tt.members)
	}
}

func TestUnstartedMemberIsNotGivenToOneOfTwoMasters(t *testing.T) {
	got, err := newWorld("m2 @p3#9", byNames).etcd.ReadRemovableMember(t.Context())
	require.ErrorIs(t, err, refused)
	require.Empty(t, got.Peer)
}

func TestFailureToleranceIsTheLowestOfTheRollout(t *testing.T) {
	masters := []string{"m1", "m2", "m3"}
	now, worst, err := newWorld("m1 m2 m3!", nil).etcd.FailureTolerance(t.Context(), masters)
	require.NoError(t, err)
	require.Equal(t, []int{0, -1}, []int{now, worst})
	_, _, err = newWorld("m1 m2 m3@p7#3", nil).etcd.FailureTolerance(t.Context(), masters)
	require.ErrorIs(t, err, lifecycle.Conflict)
}

func TestOnlyThePlannedMemberLeaves(t *testing.T) {
	leave := func(ctx context.Context, w *world) error {
		return stub.Step(ctx, w.etcd.LeaveStep(w.etcd.Machine.CheckSameBoot))
	}
	runRows(t, leave, []row{
		{"healthy", "m1 m2 m3", nil, passes, "remove 1"},
		{"the check before refuses", "m1 m2 m3", rebooted, refused, ""},
		{"another member is sick", "m1 m2 m3!", nil, refused, ""},
		{"the node is back with a new member", "m1@p1#9 m2 m3", rebooted, passes, ""},
		{"the plan has no member", "m1 m2 m3", noPlannedMember, passes, ""},
	})
}

func TestEtcdIsStoppedOnlyOnThePlannedBoot(t *testing.T) {
	runRows(t, func(ctx context.Context, w *world) error { return stub.Step(ctx, w.etcd.StopStep()) }, []row{
		{"the same boot", "m2 m3", nil, passes, "stop"},
		{"another boot", "m2 m3", rebooted, refused, ""},
	})
}

func TestVotingMemberIsNotErased(t *testing.T) {
	noAddress := func(w *world) { w.etcd.Member.Peer = "" }
	runRows(t, func(ctx context.Context, w *world) error { return w.etcd.CheckMemberRemoved(ctx) }, []row{
		{"removed", "m2 m3", nil, passes, ""},
		{"added again", "@p1#9 m2 m3", nil, passes, ""},
		{"a member", "m1 m2 m3", nil, refused, ""},
		{"a sick member", "m1! m2 m3", nil, refused, ""},
		{"a member of another name", "other@p1#1 m2 m3", nil, lifecycle.Conflict, ""},
		{"removed, known by name", "m2 m3", noAddress, passes, ""},
		{"a member, known by name", "m1 m2 m3", noAddress, refused, ""},
	})
}

func TestMasterJoinsOnlyTheMembersThatItExpects(t *testing.T) {
	runRows(t, func(ctx context.Context, w *world) error { return stub.Step(ctx, w.etcd.JoinStep()) }, []row{
		{"removed", "m2 m3", nil, passes, "add p1"},
		{"added already", "m2 m3 @p1#9", nil, passes, ""},
		{"the old member has not left", "m1 m2 m3", nil, lifecycle.Conflict, ""},
		{"a further member", "m2 m3 m4", nil, refused, "add p1"},
		{"a further member, and the step is repeated", "m2 m3 m4 @p1#9", nil, refused, ""},
		{"a member has another address", "m2 m3@p7#3", nil, refused, "add p1"},
	})
}

// After a lost response, the engine asks only Done.
func TestAddedMemberIsFound(t *testing.T) {
	isDone, err := newWorld("m2 m3 @p1#9", nil).etcd.JoinStep().Done(t.Context())
	require.NoError(t, err)
	require.True(t, isDone)
}

func TestOnlyAnIntactMasterRejoins(t *testing.T) {
	cleanUp := func(ctx context.Context, w *world) error {
		gates := gate.Cluster{Etcd: w, NamesMembers: true, PollInterval: 50 * time.Second}
		return stub.Step(ctx, w.etcd.RejoinUnlessErasedStep(gates, func(context.Context) bool { return w.isErased }))
	}
	runRows(t, cleanUp, []row{
		{"removed", "m2 m3", nil, passes, "add p1, restart"},
		{"added again", "m2 m3 @p1#9", nil, passes, "restart"},
		{"removed by another run", "m2 m3", func(w *world) { w.run.Failed = nil }, passes, ""},
		{"a member keeps its data", "m1! m2 m3", nil, passes, ""},
		{"a member of another name keeps its data", "other@p1#7 m2 m3", nil, lifecycle.Conflict, ""},
		{"the member stays sick", "m2 m3", func(w *world) { w.isBroken = true }, refused, "add p1, restart"},
		{"erased", "m2 m3", erased, refused, ""},
		{"rebooted", "m2 m3", rebooted, refused, ""},
	})
}
