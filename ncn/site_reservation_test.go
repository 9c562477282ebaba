package ncn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

func (s *scene) newRequester() *requester {
	c := newRequester(s.site, s.spec, "job")
	c.setNode(s.facts.Node)
	return c
}

// lockFor records a disruption of the node, without an owner.
func lockFor(node string) func(*scene) {
	return func(s *scene) {
		s.singleNodeKube().table.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
	}
}

// disruptionGrantFor gives a node of the scene's role to another owner.
func disruptionGrantFor(node string) func(*scene) {
	return func(s *scene) {
		subject := disruption.Subject{Node: node, Role: s.facts.Node.Role}
		s.singleNodeKube().table.Reservations = []disruption.Reservation{
			{Subject: subject, Need: disruption.Capacity, Granted: true},
		}
	}
}

func TestOnlyANodeThatIsVerifiedDownBypassesTheLimit(t *testing.T) {
	master, isWiped := inRole(lifecycle.Master), inspectPrints("wiped run")
	noBootID := func(s *scene) { s.outputs["ncn.inspect"] = "" }
	for name, tt := range map[string]struct {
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
		"wiped, but running Ceph":      {with{inRole(lifecycle.Storage), isWiped, inspectPrints("ceph osd")}, nodeInService},
	} {
		t.Run(name, func(t *testing.T) {
			s := newReadyScene(tt.changes, with{lockFor("w2")})
			require.Equal(t, tt.want != nodeInService, s.isGrantedCapacity(t), "beside an idle lock")
			busy := newReadyScene(tt.changes, with{disruptionGrantFor("w2"), forOp(OpReboot)})
			require.Equal(t, tt.want == nodeDown, busy.isGrantedCapacity(t), "beside a running job")
			require.Equal(t, tt.want == nodeDown, s.newRequester().worksWithoutLock(t.Context(), disruption.Capacity))
		})
	}
}

func (s *scene) isGrantedCapacity(t *testing.T, unavailable ...string) bool {
	c := s.newRequester()
	defer c.hold.Leave(t.Context(), false)
	v, err := c.try(t.Context(), disruption.Capacity, unavailable)
	return err == nil && v.Reason == ""
}

func TestDeadMasterIsNotErasedWhileAnotherMasterIsOut(t *testing.T) {
	dead := with{inRole(lifecycle.Master), unreachable, bmcReportsOff, disruptionGrantFor("m2")}
	require.True(t, newReadyScene(dead, with{forOp(OpReboot)}).isGrantedCapacity(t))
	require.False(t, newReadyScene(dead, with{forOp(OpRebuild)}).isGrantedCapacity(t))
}

func TestUnavailableNodesCountAgainstAReservation(t *testing.T) {
	s := newReadyScene(with{disruptionGrantFor("w2")})
	s.site.Limits.MaxUnavailable = 2
	require.True(t, s.isGrantedCapacity(t))
	require.False(t, s.isGrantedCapacity(t, "w3"))
}

func TestReservationFailsWhileTheZoneIsUnknown(t *testing.T) {
	c := newReadyScene(with{kubeNodeUnreadable}).newRequester()
	defer c.hold.Leave(t.Context(), false)
	for range 2 {
		_, err := c.try(t.Context(), disruption.Capacity, nil)
		require.ErrorIs(t, err, noResponse)
	}
}

func TestOnlyARepairReturnsANodeWithoutTheLockTable(t *testing.T) {
	works := func(op Op, need disruption.Need) bool {
		return newReadyScene(with{forOp(op)}).newRequester().worksWithoutLock(t.Context(), need)
	}
	require.True(t, works(OpReboot, disruption.Repair))
	require.True(t, works(OpRestore, disruption.NodeOnly))
	require.False(t, works(OpUncordon, disruption.NodeOnly))
}

func TestRecoveredNodeNeedsCapacityAtTheNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newReadyScene(with{unreachable, bmcReportsOff})
		c := s.newRequester()
		require.Equal(t, nodeDown, c.probeHealth(t.Context()))
		s.nodeErr = nil
		time.Sleep(s.site.PollInterval)
		require.Equal(t, nodeInService, c.probeHealth(t.Context()))
	})
}

func TestReservationDoesNotWaitForAnAbandonedDisruption(t *testing.T) {
	for end, waits := range map[disruption.End]bool{
		"": true, disruption.HandedOver: true, disruption.Failed: false, disruption.Skipped: false,
	} {
		synctest.Test(t, func(t *testing.T) {
			c, stuck := newScene().newRequester(), disruption.Verdict{Stuck: []disruption.Lock{{End: end}}}
			require.Equal(t, waits, c.trackWait(stuck) == nil, end)
			time.Sleep(time.Hour)
			require.ErrorAs(t, c.trackWait(stuck), new(*DisruptionLimitError))
			require.NoError(t, c.trackWait(disruption.Verdict{Reason: "an owner has taken over"}))
		})
	}
}
