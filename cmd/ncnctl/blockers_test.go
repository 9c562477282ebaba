package main

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestCommandThatWouldNotGetItsTurnCreatesNoJob(t *testing.T) {
	situations := map[string]func(operator){
		"drained node": func(o operator) { o.expectConfirmed(exitOK, "drain worker1") },
		"failed job": func(o operator) {
			o.refuseNode("worker1", ncn.Return)
			o.expectConfirmed(exitFailed, "reboot worker1")
		},
		"paused job": func(o operator) {
			ctx, stop := context.WithCancel(o.t.Context())
			defer stop()
			jobs := job.New(o.site.Journal, ncn.Kind(o.site)).With(lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Step == "drain" && e.Type == lifecycle.EventResult {
					stop()
				}
			}))
			require.Error(o.t, jobs.Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}))
			o.expect(exitOK, "pause worker1")
		},
	}
	for name, takeOutWorker1 := range situations {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				takeOutWorker1(o)

				_, stderr := o.expectNoChange(exitRefused, "reboot worker2 --confirm worker2")
				o.refuseNode("", ncn.Return)
				for _, command := range parseFailure(o.t, stderr).next {
					o.expectConfirmed(exitOK, command)
				}

				require.Contains(o.t, o.listRebooted(), "worker2")
				require.Empty(o.t, o.locks())
			})
		})
	}
}

func TestJobThatCanWaitForItsTurnIsAccepted(t *testing.T) {
	commands := map[string]string{
		"several nodes": "reboot worker2 worker3 --confirm lab:2",
		"later start":   "reboot worker2 --confirm worker2 --not-before 2000-01-02T00:00:00Z",
		"window":        "reboot worker2 --confirm worker2 --window 22:00-23:00",
	}
	for name, command := range commands {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				o.expectConfirmed(exitOK, "drain worker1")

				id, stderr := o.expect(exitOK, command+" --detach")
				o.expect(exitOK, "uncordon worker1")
				o.expect(exitOK, "continue "+id)

				require.NotContains(o.t, stderr, wouldNotStart)
				require.Equal(o.t, 1, strings.Count(stderr, blockedForNow))
				require.Contains(o.t, o.listRebooted(), "worker2")
			})
		})
	}
}

func TestCommandWaitsForAHostThatIsBootingAfterAPowerCommand(t *testing.T) {
	for name, commands := range map[string][]string{
		"cycle":      {"power cycle host1"},
		"off and on": {"power off host1", "power on host1"},
	} {
		t.Run(name, func(t *testing.T) {
			onCluster(t, fakes.Layout{Standalone: 3}, func(o operator) {
				for _, command := range commands {
					o.expectConfirmed(exitOK, command)
				}

				o.expectConfirmed(exitOK, "reboot host2")

				require.Empty(o.t, o.locks())
			})
		})
	}
}

func TestCommandDoesNotWaitForAHostThatIsOff(t *testing.T) {
	onCluster(t, fakes.Layout{Standalone: 3}, func(o operator) {
		o.expectConfirmed(exitOK, "power off host1")

		o.expectNoChange(exitRefused, "reboot host2 --confirm host2")
	})
}

func TestRefusalPointsToADrainedNodeThatCannotBeUncordoned(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.expectConfirmed(exitOK, "drain worker1")
		o.turnOff("worker1")

		_, stderr := o.expect(exitRefused, "reboot worker2")

		require.Equal(o.t, []string{"show worker1", "reboot worker2"}, parseFailure(o.t, stderr).next)
	})
}
