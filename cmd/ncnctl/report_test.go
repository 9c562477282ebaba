package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPromptNamesTheDeadNodeThatWillBlockTheJob(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.turnOff("worker2")

		s := o.watchScreen(exitRefused, "reboot worker1 worker3 --not-before 2000-01-02T00:00:00Z", "no")

		preview, _, hasAsked := strings.Cut(s.text(), "to continue:")
		require.True(o.t, hasAsked, "a scheduled job can wait for the node, so it is not refused")
		require.Contains(o.t, preview, "worker2")
	})
}

func TestDeadNodeThatBlocksAJobNowIsRefusedWithoutAPrompt(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.turnOff("worker2")

		text := o.watchScreen(exitRefused, "reboot worker1 worker3", "no").text()

		require.NotContains(o.t, text, "to continue:")
		require.Contains(o.t, text, "worker2")
	})
}

func TestDryRunOfAMasterRebuildMentionsEtcd(t *testing.T) {
	atTerminal(t, func(o operator) {
		requireGolden(o.t, "rebuild-master-dry-run", o.watchScreen(exitOK, "rebuild master2 --dry-run", ""))
	})
}

func TestWorkThatWasNotDoneGetsNoCheckMark(t *testing.T) {
	tests := map[string]string{
		"reboot worker1 --no-drain": "✓ Drain",
		"power on worker1":          "✓ Power on",
		"unlock worker1":            "✓ Return to service",
	}
	for command, row := range tests {
		t.Run(command, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				progress := o.watchScreen(exitOK, command, "worker1")
				shown := o.watchScreen(exitOK, "show worker1", "")

				require.NotContains(o.t, progress.text(), row)
				require.NotContains(o.t, shown.text(), row)
			})
		})
	}
}

func TestUnreachableNodeGetsNoCheckMarkForItsBackup(t *testing.T) {
	atTerminal(t, func(o operator) {
		systemDisk, _ := o.diskIDs("worker1")
		o.expect(exitOK, "backup worker1")
		o.turnOff("worker1")

		s := o.watchScreen(exitOK, "rebuild worker1 --unreachable worker1 --disk "+systemDisk, "worker1")

		require.NotContains(o.t, s.text(), "✓ Backup")
		require.Contains(o.t, s.text(), "✓ Restore")
	})
}

func TestQuietCommandPrintsNothingOnSuccess(t *testing.T) {
	commands := []string{
		"backup --all", "backup worker1", "unattended reboot --all", "reboot --all --if reboot-required",
	}
	for _, command := range commands {
		t.Run(command, func(t *testing.T) {
			onCluster(t, sixNodes, func(o operator) {
				stdout, stderr := o.expect(exitOK, "--quiet "+command)

				require.Empty(o.t, stdout+stderr)
			})
		})
	}
}

func TestNightlyFailureNamesItsCauseOnce(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 9}, func(o operator) {
		for i := range 9 {
			o.requestReboots(fmt.Sprint("worker", i+1))
		}
		fail := func(context.Context, ncn.Task) error { return errors.New("MARKER") }
		o.site.Checks = []ncn.Check{{Name: "driver", Before: ncn.Return, Run: fail}}

		stdout, stderr := o.expect(exitFailed, "unattended reboot --all --max-unavailable 2 --canary 1")

		require.Equal(o.t, 1, strings.Count(stdout+stderr, "Error:"))
		require.NotContains(o.t, stdout, "MARKER")
		require.NotContains(o.t, stdout+stderr, "worker9", "untouched nodes are only counted")
	})
}

func TestNodesThatMissTheWindowShareOneRow(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.requestReboots("master1", "master2", "master3", "worker1", "worker2", "worker3")

		s := o.watchScreen(exitDeferred, "unattended reboot --all --window 00:00-00:02", "")

		requireGolden(o.t, "window-closed", s)
		require.Equal(o.t, 1, strings.Count(o.newestJob().Message, "window"), "as sent in notifications")
	})
}

func TestTablePointsToTheErrorOfTheReportedNode(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.turnOff("worker2")
		o.turnOff("worker3")

		stdout, _ := o.expect(exitPartial, "backup --all")

		require.NotRegexp(o.t, `refused .* -\n`, stdout)
	})
}
