package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// An open job would keep the node out of all backups.
func TestRestartOfOnlyTheOwnNodeCreatesNoJob(t *testing.T) {
	for _, command := range []string{
		"reboot worker1 --dry-run",
		"reboot worker1 --confirm worker1",
		"reboot worker1 --confirm worker1 --detach",
		"reboot --all --if reboot-required --confirm worker1",
		"power cycle worker1 --force hangs --confirm worker1",
	} {
		t.Run(command, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.site.LocalNode = "worker1"
				o.requestReboots("worker1")

				_, stderr := o.expectNoChange(exitRefused, command)

				o.findCommand(parseFailure(o.t, stderr).next, "move ")
				o.expect(exitOK, "backup worker1")
			})
		})
	}
}

func TestOwnNodeThatNeedsNoRebootIsNotRefused(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.site.LocalNode = "worker1"

		o.expectNoChange(exitOK, "reboot worker1 --if reboot-required")
	})
}

func TestRebuildAndLargerJobWaitForTheMoveFromTheOwnNode(t *testing.T) {
	for _, command := range []string{"rebuild worker1", "reboot worker1 worker2"} {
		t.Run(command, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.site.LocalNode = "worker1"

				_, next := o.runConfirmed(command)

				o.findCommand(next, "move master")
				require.Equal(o.t, lifecycle.StateOpen, o.newestJob().State)
			})
		})
	}
}
