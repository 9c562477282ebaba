package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// upgradeInServer submits an upgrade of three nodes to a server. It returns the job's ID when the
// second node begins the step, or, if step is empty, while the first node is soaking.
func (o operator) upgradeInServer(nodes [3]string, step string) string {
	all := nodes[0] + " " + nodes[1] + " " + nodes[2]
	o.expectConfirmed(exitOK, "rebuild "+nodes[0]+" "+nodes[1]) // the first system does not name its image
	o.expectConfirmed(exitOK, "upgrade "+all+" --image debian:13 --canary 1 --soak 2h --detach")
	id := o.newestJob().ID

	reached, ended := make(chan struct{}), make(chan struct{})
	observe := lifecycle.WithObserver(func(e lifecycle.Event) {
		isSoaking := e.Type == lifecycle.EventHostEnd && e.Node == nodes[0] && step == ""
		isAtStep := e.Type == lifecycle.EventStep && e.Node == nodes[1] && e.Step == step
		if isSoaking || isAtStep {
			close(reached)
		}
	})
	go func() {
		defer close(ended)
		_ = o.newServer().With(observe).Execute(o.t.Context(), id) // ends with the test
	}()
	o.t.Cleanup(func() { <-ended })

	<-reached
	return id
}

func TestRollbackOfACanaryPausesTheUpgradeAndOffersToCancelIt(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		const duringSoak = ""
		id := o.upgradeInServer([3]string{"worker1", "worker2", "worker3"}, duringSoak)

		stdout, _ := o.expect(exitOK, "rollback worker1 --dry-run")
		require.Contains(o.t, stdout, id)
		require.Contains(o.t, o.answer("no", exitRefused, "rollback worker1"), id)
		require.Empty(o.t, o.getJob(id).Paused, "neither a dry run nor a declined prompt pauses the upgrade")

		next := o.expectConfirmed(exitOK, "rollback worker1 --confirm worker1")
		time.Sleep(3 * time.Hour) // long enough for an unpaused upgrade to reach worker2

		require.Equal(o.t, "debian/12", o.runningImage("worker1"))
		require.Equal(o.t, "debian/12", o.runningImage("worker2"))
		require.NotContains(o.t, next, "continue "+id)

		o.expectConfirmed(exitOK, o.findCommand(next, "cancel "+id))
		time.Sleep(time.Minute) // until the server has seen the request
		require.Equal(o.t, lifecycle.StateCanceled, o.getJob(id).State)
	})
}

func TestRollbackPausesAnUpgradeThatIsInItsWay(t *testing.T) {
	tests := map[string]struct {
		nodes   [3]string
		command string
		want    int
	}{
		"the upgrade has one of the nodes": {
			[3]string{"worker1", "worker2", "worker3"}, "rollback worker1 worker2", exitLocked,
		},
		// A master cannot be planned while another one is out of service.
		"the preview has to wait": {
			[3]string{"master1", "master2", "master3"}, "rollback master1 --confirm master1", exitOK,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				id := o.upgradeInServer(tt.nodes, "restore")

				_, stderr := o.expect(tt.want, tt.command)
				time.Sleep(3 * time.Hour) // long enough for an unpaused upgrade to reach the last node

				require.Contains(o.t, stderr, "cancel "+id)
				require.Equal(o.t, 1, o.Machine(tt.nodes[2]).Generation())
			})
		})
	}
}

// The advice is to uncordon the drained node, which would also let the upgrade go on.
func TestRollbackThatWouldNotGetItsTurnPausesTheUpgrade(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		const duringSoak = ""
		id := o.upgradeInServer([3]string{"worker1", "worker2", "worker3"}, duringSoak)
		o.expectConfirmed(exitOK, "drain master3")

		o.expect(exitRefused, "rollback worker1 --dry-run")
		require.Empty(o.t, o.getJob(id).Paused)
		_, stderr := o.expect(exitRefused, "rollback worker1 --confirm worker1")
		o.expectConfirmed(exitOK, "uncordon master3")
		time.Sleep(4 * time.Hour) // long enough for an unpaused upgrade to reach worker2

		require.Equal(o.t, "debian/12", o.runningImage("worker2"))
		require.Contains(o.t, stderr, "cancel "+id)
		require.NotContains(o.t, stderr, "Nothing was changed")
	})
}
