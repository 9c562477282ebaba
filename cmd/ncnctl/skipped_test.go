package main

import (
	"context"
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

var sixNodes = fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3}

func TestNodesThatNeedNoRebootAreNotReportedAsRebooted(t *testing.T) {
	tests := map[string]string{
		"unconfirmed":  "",
		"right count":  "--confirm lab:6",
		"wrong count":  "--confirm lab:2",
		"detached":     "--detach",
		"open window":  "--window 00:00-05:00",
		"in a dry run": "--dry-run",
	}
	for name, flags := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				code, stdout, stderr := o.run(strings.Fields("reboot --all --if reboot-required " + flags)...)

				require.Equal(o.t, exitOK, code)
				require.Equal(o.t, "All nodes are skipped: reboot-required does not hold.\n", stdout+stderr)
				require.Empty(o.t, o.listJobs())
			})
		})
	}
}

func TestResultWithoutAJobIsValidJSON(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		stdout, _ := o.expect(exitOK, "-o json reboot worker1 --if reboot-required")

		var result struct{ Skipped []string }
		require.NoError(o.t, json.Unmarshal([]byte(stdout), &result))
		require.Equal(o.t, []string{"worker1"}, result.Skipped)
	})
}

func TestUnreachableNodeIsNotReportedAsNeedingNoReboot(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.Machine("worker2").Crash()

		code, _, stderr := o.run("reboot", "--all", "--if", "reboot-required", "--confirm", "lab:6")

		require.NotEqual(o.t, exitOK, code)
		require.Contains(o.t, stderr, "worker2")
	})
}

func TestIdleNodesStillGetAJobWhoseActionWasRequested(t *testing.T) {
	for _, phase := range []ncn.Phase{ncn.BeforeJob, ncn.AfterJob} {
		t.Run(string(phase), func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				calls := 0
				o.site.Actions = []ncn.Action{{
					Name: "announce", Phase: phase, Applies: ncn.OnRequest,
					Do: ncn.Func(func(context.Context, ncn.Task) error { calls++; return nil }),
				}}

				stdout, _ := o.expect(exitOK, "reboot --all --if reboot-required --action announce --confirm lab:6")

				require.Equal(o.t, 1, calls)
				require.Contains(o.t, stdout, "(6 skipped)")
			})
		})
	}
}

func TestScheduledJobReportsWhichNodesItSkipped(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		time.AfterFunc(5*time.Minute, func() { o.requestReboots("worker2") }) // before the window opens

		s := o.watchScreen(exitOK, "reboot worker1 worker2 --if reboot-required --window 00:10-01:10", "lab:2")

		require.Equal(o.t, []string{"worker2"}, o.listRebooted())
		require.Contains(o.t, s.text(), "(1 skipped, 1 done)")
		require.NotContains(o.t, s.text(), "✓ worker1")
		require.Contains(o.t, o.watchScreen(exitOK, "show worker1", "").text(), "worker1: skipped")
		require.NotContains(o.t, o.watchScreen(exitOK, "show worker1 --watch", "").text(), "✓ worker1")
	})
}

func TestPromptCountsOnlyTheNodesThatNeedAReboot(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.requestReboots("master2", "worker2")

		s := o.watchScreen(exitOK, "reboot --all --if reboot-required", "lab:2")

		requireGolden(o.t, "reboot-if", s)
	})
}

func TestScriptMayConfirmTheSelectionOrTheAffectedNodes(t *testing.T) {
	tests := map[string]int{
		"lab:6": exitOK, "lab:2": exitOK, "worker1,worker2": exitOK, "lab:3": exitRefused, "worker1": exitRefused,
	}
	for confirmation, want := range tests {
		t.Run(confirmation, func(t *testing.T) {
			onPlainCluster(t, sixNodes, func(o operator) {
				o.requestReboots("worker1", "worker2")

				code, _, _ := o.run("reboot", "--all", "--if", "reboot-required", "--confirm", confirmation)

				require.Equal(o.t, want, code)
			})
		})
	}
}

func TestNodeThatWasShownAsSkippedIsNotRebooted(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.requestReboots("worker1")
		keyboard, typist := io.Pipe()
		time.AfterFunc(time.Hour, func() { // an update arrives while the prompt is waiting
			o.requestReboots("master1")
			_, _ = io.WriteString(typist, "worker1\n")
		})

		code, _, _ := o.runOnTerminal(keyboard, "reboot", "--all", "--if", "reboot-required")

		require.Equal(o.t, exitOK, code)
		require.Equal(o.t, []string{"worker1"}, o.listRebooted())
	})
}

func TestRepeatedCommandFinishesANodeThatNoLongerNeedsAReboot(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.requestReboots("worker1")
		ctx, interrupt := context.WithCancel(o.t.Context())
		defer interrupt()
		jobs := job.New(o.Journal(), ncn.Kind(o.site)).With(lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Step == "wait-healthy" {
				interrupt()
			}
		}))
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}, If: ncn.RebootRequired}
		require.Error(o.t, jobs.Run(ctx, spec))

		stdout, _ := o.expect(exitOK, "reboot worker1 --if reboot-required --confirm worker1")

		require.Empty(o.t, o.locks())
		require.Contains(o.t, stdout, "reboot done")
	})
}

func TestResultWithoutAJobNamesANodeThatIsStillLocked(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.requestReboots("worker1")
		o.refuseNode("worker1", ncn.Return)
		o.expect(exitFailed, "reboot worker1 --confirm worker1")

		_, dryRunStderr := o.expect(exitOK, "reboot --all --if reboot-required --dry-run")
		_, stderr := o.expect(exitOK, "reboot --all --if reboot-required")

		require.Contains(o.t, dryRunStderr, "ncnctl show worker1")
		require.Contains(o.t, stderr, "ncnctl show worker1")
	})
}

func TestUpgradeAndRollbackReportUnchangedNodesAsSkipped(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.watchScreen(exitOK, "rebuild worker1 worker2 --image debian/12", "lab:2")
		o.watchScreen(exitOK, "upgrade worker1 --image debian/13", "worker1")

		upgrade := o.watchScreen(exitOK, "upgrade worker1 worker2 --image debian/13", "lab:2")
		rollback := o.watchScreen(exitOK, "rollback worker2 worker3", "worker2")

		require.Contains(o.t, upgrade.text(), "(1 skipped, 1 done)")
		require.Contains(o.t, rollback.text(), "(1 done, 1 skipped)")
	})
}

func TestRollbackDoesNotSkipAnUpgradedNodeWhoseOldImageIsUnknown(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.watchScreen(exitOK, "rebuild worker1 --image debian/12", "worker1") // records only this node's image
		o.watchScreen(exitOK, "upgrade worker1 worker2 --image debian/13", "lab:2")

		code, _, stderr := o.run("rollback", "worker1", "worker2", "--confirm", "lab:2")

		require.Equal(o.t, exitRefused, code)
		require.Contains(o.t, stderr, "Error: worker2")
	})
}

func TestQueuedJobOnAnIdleNodeDoesNotAffectTheCommand(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.detach("reboot worker3 --confirm worker3 --window 22:00-23:00")

		o.expectNoChange(exitOK, "reboot --all --if reboot-required")
		o.requestReboots("worker1", "worker2")
		o.expect(exitOK, "reboot --all --if reboot-required --confirm lab:2")

		require.Equal(o.t, []string{"worker1", "worker2"}, o.listRebooted())
	})
}

func TestRepairOfAHealthyNodeCreatesNoJob(t *testing.T) {
	for _, command := range []string{"power on", "unlock", "uncordon"} {
		t.Run(command, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				stdout, stderr := o.expectNoChange(exitOK, command+" worker1 master1")

				require.NotRegexp(o.t, `\bdone\b`, stdout+stderr)
			})
		})
	}
}

func TestUnlockCreatesAJobUnlessItCertainlyHasNothingToDo(t *testing.T) {
	tests := map[string]func(operator){
		"drained":          func(o operator) { o.expectConfirmed(exitOK, "drain worker1") },
		"unreachable":      func(o operator) { o.Machine("worker1").Crash() },
		"in an open job":   func(o operator) { o.detach("reboot worker1 --confirm worker1") },
		"locked after job": func(o operator) { o.failJobAt("worker1", "uncordon", "reboot worker1") },
	}
	for name, arrange := range tests {
		t.Run(name, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				arrange(o)
				time.Sleep(time.Minute) // for a new job ID
				before := len(o.listJobs())

				o.run("unlock", "worker1")

				require.Len(o.t, o.listJobs(), before+1)
			})
		})
	}
}
