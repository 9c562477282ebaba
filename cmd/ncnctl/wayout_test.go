package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// interrupt presses Ctrl-C a minute into a command, and returns what the command has printed.
func (o operator) interrupt(command string) (stderr string) {
	var cmd backgroundCommand
	cmd.start(o, command)
	time.Sleep(time.Minute)
	cmd.closePipe()
	require.Equal(o.t, exitFailed, <-cmd.code, cmd.stderr.String())
	o.t.Log(cmd.stderr.String())
	return cmd.stderr.String()
}

func TestConflictWithAnIdleJobOffersTheCancelCommand(t *testing.T) {
	for _, subcommand := range []string{"continue", "cancel"} {
		t.Run(subcommand, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				o.blockDNSEvictions()
				interrupted := o.interrupt("reboot worker1 --confirm worker1")
				command := subcommand + " " + o.newestJob().ID

				_, _, conflict := o.run("reboot", "worker1", "--confirm", "worker1", "--drain-unmanaged", "default")
				_, _, otherNode := o.run("reboot", "worker2", "--confirm", "worker2")
				shown, _ := o.expect(exitOK, "show worker1")

				for _, output := range []string{interrupted, conflict, otherNode, shown} {
					require.Contains(o.t, parseAdvice(output).commands(), command, output)
				}

				o.Kubernetes().RemoveBudget("kube-system", "dns")
				o.expect(exitOK, command)
				require.Empty(o.t, o.locks())
			})
		})
	}
}

func TestScreenAfterCtrlC(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.blockDNSEvictions()
		s, exited := o.start("reboot worker1 --confirm worker1", "")
		time.Sleep(time.Minute + refreshInterval/2)

		s.interrupt()

		require.Equal(o.t, exitFailed, <-exited)
		requireGolden(o.t, "paused", s)
		require.Equal(o.t, 1, strings.Count(strings.ToLower(s.text()), "paused"))
		requireGolden(o.t, "paused-conflict", o.watchScreen(exitLocked, "reboot worker1 --no-drain", "worker1"))
	})
}

func TestPowerCommandForANodeOfAnotherJobHasAWayOut(t *testing.T) {
	const cycle = "power cycle worker2 --force hangs --confirm worker2"
	t.Run("the node is waiting", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			id := o.detach("reboot worker1 worker2 --confirm lab:2")
			time.Sleep(time.Second)

			_, stderr := o.expect(exitLocked, cycle)

			o.expect(exitOK, o.findCommand(parseAdvice(stderr).commands(), "skip "))
			o.expect(exitOK, cycle)
			require.Equal(o.t, lifecycle.StateOpen, o.getJob(id).State, "the job keeps its other node")
		})
	})

	t.Run("the node hangs in its reboot", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			_, exited := o.start("reboot worker2", "worker2")
			time.Sleep(90 * time.Second)
			o.Machine("worker2").Crash()

			_, stderr := o.expect(exitLocked, "power on worker2")

			o.expect(exitOK, o.findCommand(parseAdvice(stderr).commands(), "cancel "))
			<-exited
			o.expect(exitOK, "power on worker2")
		})
	})
}

func TestDetachWarnsUnlessAServerTakesTheJob(t *testing.T) {
	const command = "reboot worker1 --confirm worker1 --detach --window 22:00-23:00"

	t.Run("no server", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			_, stderr := o.expect(exitOK, command)

			require.Contains(o.t, stderr, "WARNING")
		})
	})

	t.Run("server", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			o.serve()
			time.Sleep(time.Millisecond) // let the server start

			_, stderr := o.expect(exitOK, command)

			require.NotContains(o.t, stderr, "WARNING")
		})
	})
}

func TestRepairOfANightlyFailureInTheMorningSucceeds(t *testing.T) {
	atTerminal(t, func(o operator) {
		const nightly = "unattended reboot worker1 worker2 --window 00:00-03:00"
		o.requestReboots("worker1", "worker2")
		o.refuseNode("worker1", ncn.Return)
		o.expect(exitFailed, nightly)
		time.Sleep(8 * time.Hour) // the morning, after the window has closed
		o.refuseNode("", ncn.Return)

		_, stderr := o.expect(exitOK, "continue "+o.newestJob().ID)

		require.Contains(o.t, stderr, "next window")
		require.Empty(o.t, o.locks())

		boot := o.Machine("worker2").BootID()
		time.Sleep(16 * time.Hour) // the next night's window
		o.expect(exitOK, nightly)
		require.NotEqual(o.t, boot, o.Machine("worker2").BootID())
	})
}

func TestScreenOfADrain(t *testing.T) {
	atTerminal(t, func(o operator) {
		s := o.watchScreen(exitOK, "drain worker1", "worker1")

		require.NotContains(o.t, s.text(), "Hint:")
		requireGolden(o.t, "drain", s)
	})
}

func TestErrorWithoutAUsefulCommandSuggestsNone(t *testing.T) {
	tests := map[string]error{
		"deadline":       context.DeadlineExceeded,
		"invalid":        lifecycle.Invalid.Errorf("the port is in use"),
		"mistyped image": lifecycle.Wrap(lifecycle.Precondition.Errorf("there is no such image"), "worker1"),
	}
	for name, err := range tests {
		t.Run(name, func(t *testing.T) {
			var stderr syncBuffer
			a := newApp(globalFlags{}, nil, strings.NewReader(""), &stderr, &stderr, noEnv)

			a.printFailure(t.Context(), err)

			require.Empty(t, parseAdvice(stderr.String()).commands())
			require.NotRegexp(t, `\n\n$`, stderr.String())
		})
	}
}

func TestFailedPowerOnPrintsItsCauseAndHintOnce(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "on" {
				return lifecycle.Denied.Errorf("injected")
			}
			return nil
		}, nil)

		s := o.watchScreen(exitNeedsAttention, "reboot worker1 --confirm worker1", "")

		require.Equal(o.t, 1, strings.Count(s.text(), "injected"), s.text())
		require.Equal(o.t, 1, strings.Count(s.text(), "Hint:"), s.text())
		requireGolden(o.t, "power-on-failed", s)
	})
}

func TestContinueDoesNotWarnOfANodeThatAnotherJobHasRepaired(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failJobAt("ncn-w001", "backup", "rebuild ncn-w001")
		id := o.newestJob().ID
		o.expectConfirmed(exitOK, "rebuild ncn-w001")

		_, stderr := o.expect(exitOK, "continue "+id+" --confirm ncn-w001")

		require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
		require.NotContains(o.t, stderr, "may be erased")
	})
}

func TestFailedCheckMentionsItsWaiverOnce(t *testing.T) {
	for _, stage := range []ncn.CheckStage{ncn.Planning, ncn.Disruption, ncn.Return} {
		t.Run(string(stage), func(t *testing.T) {
			atTerminal(t, func(o operator) {
				o.refuseNode("worker1", stage)
				o.site.Checks[0].Waiver = ncn.Waivable

				_, _, stderr := o.run("reboot", "worker1", "--confirm", "worker1", "--quiet")

				_, report, _ := strings.Cut(stderr, "Error:")
				require.Equal(o.t, 1, strings.Count(report, "--waive "))
				require.NotContains(o.t, report, "can be waived")
			})
		})
	}
}

func TestUnlockOfABootingNodeDoesNotSuggestForce(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.expectConfirmed(exitOK, "drain worker1")
		o.expectConfirmed(exitOK, "power off worker1")
		o.expectConfirmed(exitOK, "power on worker1")

		_, stderr := o.expect(exitRefused, "unlock worker1")

		require.NotContains(o.t, stderr, "--force")
	})
}

func TestSanitizeLine(t *testing.T) {
	tests := map[string]struct{ text, want string }{
		"apt's progress":   {"Reading 5%\rReading 100%\r", "Reading 5% Reading 100%"},
		"kubeadm's colors": {"\x1b[1;31merror\x1b[0m", "error"},
		"cursor movement":  {"\x1b[2Aup", "\uFFFD[2Aup"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.want, sanitizeLine(tt.text))
		})
	}
}

func TestContinueThatAnotherJobBlocksOffersToCancelThatJob(t *testing.T) {
	onPlainCluster(t, sixNodes, func(o operator) {
		o.refuseNode("worker1", ncn.Return)
		o.expect(exitFailed, "reboot worker1 worker2 --confirm lab:2")
		failed := o.newestJob().ID
		other := o.detach("reboot worker2 --confirm worker2 --max-unavailable 2")

		_, stderr := o.expect(exitLocked, "continue "+failed)

		require.Contains(o.t, stderr, "ncnctl cancel "+other)
	})
}

func TestDoctorPointsToAHealthyNodeThatIsStillLocked(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.failJobAt("worker1", "uncordon", "reboot worker1")

		_, stderr := o.expect(exitOK, "doctor")

		require.Contains(o.t, stderr, "show worker1")
	})
}

func TestCommandWithoutAJobSuggestsTheOnlyOpenOne(t *testing.T) {
	for _, command := range []string{"continue", "show", "cancel"} {
		t.Run(command, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				id := o.detach("reboot worker1 --confirm worker1")

				_, stderr := o.expectNoChange(exitUsage, command)

				require.Equal(o.t, []string{command + " " + id}, parseAdvice(stderr).commands())
				o.expect(exitOK, parseAdvice(stderr).next[0])
			})
		})
	}

	t.Run("the newest job has failed", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			o.failJobAt("worker1", "boot", "reboot worker1")

			_, stderr := o.expectNoChange(exitUsage, "continue")

			stdout, _ := o.expect(exitOK, parseAdvice(stderr).next[0])
			require.Contains(o.t, stdout, "injected", "the command shows why the job has failed")
		})
	})

	t.Run("two open jobs", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			o.detach("reboot worker1 --confirm worker1")
			o.detach("reboot worker2 --confirm worker2")

			_, stderr := o.expectNoChange(exitUsage, "continue")

			require.Equal(o.t, []string{"jobs"}, parseAdvice(stderr).commands())
		})
	})
}
