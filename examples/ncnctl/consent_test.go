package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// backUp makes a backup of the text "mine".
func (o operator) backUp(host string) {
	o.writeKeptFile(host, "mine")
	require.NoError(o.t, ncn.Backup(o.t.Context(), o.Site().Host(host)))
	time.Sleep(time.Minute) // the next job is the host's newest
}

func (o operator) kill(host string) {
	bmc := power.BMC{Host: o.Machine(host).BMC()}
	require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.Power(), bmc))
	time.Sleep(time.Hour)
}

// requireCode runs a command, answers its question, and returns the advised commands.
func (o operator) requireCode(want int, command string) []string {
	o.t.Helper()
	code, next := o.runCommand(command)
	require.Equal(o.t, want, code, command)
	return next
}

// failJobAt runs a command whose job fails at a step of a host.
func (o operator) failJobAt(host, step, command string) {
	o.failAt(host, step)
	code, _ := o.runCommand(command)
	require.NotEqual(o.t, exitOK, code)
	o.OnCall(nil, nil)
}

func (o operator) findLine(lines []string, part string) string {
	o.t.Helper()
	for _, line := range lines {
		if strings.Contains(line, part) {
			return line
		}
	}
	require.Failf(o.t, "no such advice", "%q is not in %q", part, lines)
	return ""
}

func TestConsentMustNameANodeOfTheCommand(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		for command, want := range map[string]int{
			"rebuild ncn-w001 --unreachable":                             exitUsage,
			"rebuild ncn-w001 --unreachable=":                            exitUsage,
			"rebuild --unreachable ncn-w001":                             exitUsage,
			"rebuild ncn-s001 --accept":                                  exitUsage,
			"rebuild ncn-w001 --from ncn-w001=":                          exitUsage,
			"rebuild ncn-w001 --from ncn-w001=none --from ncn-w001=none": exitUsage,
			"rebuild ncn-w001 --unreachable ncn-w002":                    exitRefused,
			"rebuild ncn-w001 --from ncn-w002=none":                      exitRefused,
			"rebuild ncn-w001 --from none --from ncn-w001=current":       exitRefused,
			"rebuild ncn-w001 ncn-w002 --from none":                      exitRefused,
		} {
			o.requireCode(want, command)
		}
		require.Empty(o.t, o.Calls())
	})
	flags := parseArgs(t, "rebuild", "--all", "--unreachable", "n[1-2]", "--unreachable", "n5").Rebuild.Recovery
	require.Equal(t, nodesFlag{"n1", "n2", "n5"}, flags.Unreachable)
}

func TestRefusalOfADeadNodeNamesOnlyThatNode(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w002")
		o.kill("ncn-w002")
		next := o.requireCode(exitRefused, "rebuild ncn-w002 ncn-w001")
		require.Equal(o.t, []string{"power on ncn-w002", "rebuild ncn-w002 ncn-w001 --quiet --unreachable ncn-w002"},
			next)
		o.requireCode(exitOK, next[1])
		o.requireInService("ncn-w002", "mine")
	})
}

func TestRefusedChoiceOfFilesIsReplaced(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.kill("ncn-w002")
		next := o.requireCode(exitRefused, "rebuild ncn-w002 --unreachable ncn-w002 --from current")
		o.requireCode(exitOK, o.findLine(next, "--from ncn-w002=none"))
	})
}

func TestBothAnswersToTheRiskForOSDsWork(t *testing.T) {
	for answer, generation := range map[string]int{"power on ncn-s002 --force": 1, "--accept ncn-s002:osds=": 2} {
		asOperator(t, fakes.CSM12, func(o operator) {
			o.backUp("ncn-s002")
			o.kill("ncn-s002")
			next := o.requireCode(exitRefused, "rebuild ncn-s002 --unreachable ncn-s002")
			o.requireCode(exitOK, giveReasons(o.findLine(next, answer)))
			time.Sleep(time.Hour) // power on does not wait for the boot
			o.requireInService("ncn-s002", "mine")
			require.Equal(o.t, generation, o.Machine("ncn-s002").Generation())
		})
	}
}

func TestConfirmationWarnsOfReducedRedundancy(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-s002")
		o.RunCeph("osd", "out", "6", "7") // three nodes are left
		time.Sleep(time.Hour)
		o.kill("ncn-s002")
		require.NoError(o.t, o.Machine("ncn-s002").ReplaceDisks())
		const command = "rebuild ncn-s002 --unreachable ncn-s002"
		code, _, said := o.run(strings.Fields(command + " --confirm ncn-s002")...)
		require.NotEqual(o.t, exitOK, code)
		require.Contains(o.t, said, "--accept")

		_, said = o.expect(exitRefused, command+" --accept osds=ticket-7")
		require.Contains(o.t, said, "Redundancy is reduced")
		o.requireCode(exitOK, command+" --accept osds=ticket-7")
		o.requireInService("ncn-s002", "mine")
	})
}

func TestContinueTakesConsentAfterAConfirmation(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w001")
		o.failJobAt("ncn-w001", "backup", "rebuild ncn-w001")
		o.kill("ncn-w001")
		_, next := o.runCommand("continue ncn-w001")
		require.Equal(o.t, "power on ncn-w001", next[0])
		command := o.findLine(next, "--unreachable")
		require.Regexp(o.t, `^continue \S+ --unreachable ncn-w001$`, command)

		code, _, said := o.run(strings.Fields(command)...)
		require.Equal(o.t, exitRefused, code, "a job's ID does not spare the question")
		require.Contains(o.t, said, "ncn-w001 will be erased")
		o.requireCode(exitRefused, command+" --unreachable ncn-w002")
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())

		o.requireCode(exitOK, command)
		o.requireInService("ncn-w001", "mine")
		o.requireCode(exitRefused, command)
	})
}

func TestContinueTakesConsentForANodeThatHasNotBegun(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w002")
		o.failJobAt("ncn-s002", "backup", "rebuild ncn-s002 ncn-w002")
		o.kill("ncn-w002")
		o.requireCode(exitOK, "continue ncn-s002 --unreachable ncn-w002")
		o.requireInService("ncn-w002", "mine")
	})
}

func TestContinueGivesUpOSDs(t *testing.T) {
	for _, isDead := range []bool{true, false} {
		asOperator(t, fakes.CSM12, func(o operator) {
			o.backUp("ncn-s002")
			o.failJobAt("ncn-s002", "backup", "rebuild ncn-s002")
			command := "continue ncn-s002 --accept osds=ticket-7"
			if isDead {
				o.kill("ncn-s002")
				_, next := o.runCommand("continue ncn-s002 --unreachable ncn-s002")
				command = giveReasons(o.findLine(next, "--accept ncn-s002:osds="))
			}
			o.requireCode(exitOK, command)
			o.requireInService("ncn-s002", "mine")
		})
	}
}

func TestContinueTakesAWaiver(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.failJobAt("ncn-w001", "backup", "rebuild ncn-w001")
		o.addArgoHook()
		o.requireCode(exitFailed, "continue ncn-w001")
		o.requireCode(exitRefused, "continue ncn-w001 --waive identify=haste")
		o.requireCode(exitOK, "continue ncn-w001 --waive hooks=ticket-7")
		require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
	})
}

func TestOpenJobTakesNoConsent(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.requireCode(exitOK, "rebuild ncn-w001 --detach")
		o.requireCode(exitRefused, "continue ncn-w001 --unreachable ncn-w001")
		require.Empty(o.t, o.Calls())
	})
}

func TestRollbackShowsTheNodesThatItLeaves(t *testing.T) {
	asOperator(t, fakes.CSM12, func(o operator) {
		o.requireCode(exitOK, "rebuild ncn-w001 --image ncn-images/k8s:0.1.110")
		code, out, _ := o.run("rollback", "ncn-w001", "ncn-w002", "--dry-run")
		require.Equal(o.t, exitOK, code)
		require.Regexp(o.t, `(?m)^Skipped .*: ncn-w002$`, out)
	})
}
