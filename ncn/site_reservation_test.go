package ncn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

const keepLock = false // the argument undo of Hold.Leave

func (f *fixture) newRequester() *requester {
	req := newRequester(f.site, f.spec, "job")
	req.setNode(f.facts.Node)
	return req
}

// lockFor records a disruption of the node, without an owner.
func lockFor(node string) func(*fixture) {
	return func(f *fixture) {
		f.singleNodeKube().table.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
	}
}

// disruptionGrantFor lets another job disrupt a node that has the same role as w1.
func disruptionGrantFor(node string) func(*fixture) {
	return func(f *fixture) {
		subject := disruption.Subject{Node: node, Role: f.facts.Node.Role}
		f.singleNodeKube().table.Reservations = []disruption.Reservation{
			{Subject: subject, Need: disruption.Capacity, Granted: true},
		}
	}
}

func TestOnlyANodeThatIsVerifiedDownBypassesTheLimit(t *testing.T) {
	master := inRole(lifecycle.Master)
	isWiped := inspectPrints("wiped run")
	noBootID := func(f *fixture) { f.outputs["ncn.inspect"] = "" }
	tests := map[string]struct {
		changes with
		want    nodeHealth
	}{
		"healthy":                      {nil, nodeInService},
		"unreachable, but ready":       {with{unreachable}, nodeInService},
		"off":                          {with{unreachable, bmcReportsOff}, nodeDown},
		"wiped":                        {with{isWiped}, nodeDown},
		"not ready":                    {with{kubeNodeNotReady}, nodeDegraded},
		"no Node":                      {with{kubeNodeDeleted}, nodeDegraded},
		"unreachable, unreadable Node": {with{unreachable, kubeNodeUnreadable}, nodeInService},
		"master that may run etcd":     {with{master, kubeNodeNotReady}, nodeDegraded},
		"dead master":                  {with{master, kubeNodeNotReady, unreachable}, nodeDown},
		"unreachable, OSDs are up":     {with{noBootID, cephPrints("osds 1\nup")}, nodeInService},
		"unreachable, OSDs are down":   {with{noBootID, cephPrints("osds 1")}, nodeDown},
		"reachable, OSDs are down":     {with{cephPrints("osds 1")}, nodeDegraded},
		"Ceph is unreachable too":      {with{unreachable, cephPrints("osds 1")}, nodeInService},
		"wiped, but running Ceph": {
			with{inRole(lifecycle.Storage), isWiped, inspectPrints("ceph osd")},
			nodeInService,
		},
	}

	bypasses := map[nodeHealth]struct{ idleLock, runningJob, lockTable bool }{
		nodeInService: {},
		nodeDegraded:  {idleLock: true},
		nodeDown:      {idleLock: true, runningJob: true, lockTable: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			want := bypasses[tt.want]
			idle := newReadyFixture(tt.changes, with{lockFor("w2")})
			busy := newReadyFixture(tt.changes, with{disruptionGrantFor("w2"), forOp(OpReboot)})

			require.Equal(t, want.idleLock, idle.isGrantedCapacity(t), "while w2 has a lock without an owner")
			require.Equal(t, want.runningJob, busy.isGrantedCapacity(t), "while a job is disrupting w2")
			require.Equal(t, want.lockTable, idle.newRequester().worksWithoutLock(t.Context(), disruption.Capacity))
		})
	}
}

func (f *fixture) isGrantedCapacity(t *testing.T, unavailable ...string) bool {
	req := f.newRequester()
	defer req.hold.Leave(t.Context(), keepLock)
	v, err := req.try(t.Context(), disruption.Capacity, unavailable)
	return err == nil && v.Reason == ""
}

func TestDeadMasterIsNotErasedWhileAnotherMasterIsOut(t *testing.T) {
	dead := with{inRole(lifecycle.Master), unreachable, bmcReportsOff, disruptionGrantFor("m2")}
	require.True(t, newReadyFixture(dead, with{forOp(OpReboot)}).isGrantedCapacity(t))
	require.False(t, newReadyFixture(dead, with{forOp(OpRebuild)}).isGrantedCapacity(t))
}

func TestUnavailableNodesCountAgainstAReservation(t *testing.T) {
	f := newReadyFixture(with{disruptionGrantFor("w2")})
	f.site.Limits.MaxUnavailable = 2

	require.True(t, f.isGrantedCapacity(t))
	require.False(t, f.isGrantedCapacity(t, "w3"))
}

func TestReservationFailsWhileTheZoneIsUnknown(t *testing.T) {
	req := newReadyFixture(with{kubeNodeUnreadable}).newRequester()
	defer req.hold.Leave(t.Context(), keepLock)

	for range 2 {
		_, err := req.try(t.Context(), disruption.Capacity, nil)
		require.ErrorIs(t, err, noResponse)
	}
}

func TestOnlyARepairReturnsANodeWithoutTheLockTable(t *testing.T) {
	works := func(op Op, need disruption.Need) bool {
		return newReadyFixture(with{forOp(op)}).newRequester().worksWithoutLock(t.Context(), need)
	}

	require.True(t, works(OpReboot, disruption.Repair))
	require.True(t, works(OpRestore, disruption.NodeOnly))
	require.False(t, works(OpUncordon, disruption.NodeOnly))
}

func TestRecoveredNodeNeedsCapacityAtTheNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReadyFixture(with{unreachable, bmcReportsOff})
		req := f.newRequester()
		require.Equal(t, nodeDown, req.probeHealth(t.Context()))

		f.nodeErr = nil
		time.Sleep(f.site.PollInterval)
		require.Equal(t, nodeInService, req.probeHealth(t.Context()))
	})
}

func TestReservationDoesNotWaitForAnAbandonedDisruption(t *testing.T) {
	tests := map[string]struct {
		end       disruption.End
		firstPoll require.ErrorAssertionFunc
	}{
		"not ended":   {end: "", firstPoll: require.NoError},
		"handed over": {end: disruption.HandedOver, firstPoll: require.NoError},
		"failed":      {end: disruption.Failed, firstPoll: require.Error},
		"skipped":     {end: disruption.Skipped, firstPoll: require.Error},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				req := newFixture().newRequester()
				stuck := disruption.Verdict{Stuck: []disruption.Lock{{End: tt.end}}}
				tt.firstPoll(t, req.trackWait(stuck))

				time.Sleep(time.Hour) // longer than the wait for a new owner
				require.ErrorAs(t, req.trackWait(stuck), new(*DisruptionLimitError))
				require.NoError(t, req.trackWait(disruption.Verdict{Reason: "an owner has taken over"}))
			})
		})
	}
}
