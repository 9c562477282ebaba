package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

func TestConsentMustNameANodeOfTheCommand(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		exitCodes := map[string]int{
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
		}
		for command, want := range exitCodes {
			o.expectConfirmed(want, command)
		}

		require.Empty(o.t, o.Calls())
	})

	flags := parseArgs(t, "rebuild", "--all", "--unreachable", "n[1-2]", "--unreachable", "n5").Rebuild.Recovery
	require.Equal(t, nodesFlag{"n1", "n2", "n5"}, flags.Unreachable)
}

func TestRefusalOfADeadNodeNamesOnlyThatNode(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w002")
		o.turnOff("ncn-w002")

		next := o.expectConfirmed(exitRefused, "rebuild ncn-w002 ncn-w001")
		require.Equal(o.t, []string{"power on ncn-w002", "rebuild ncn-w002 ncn-w001 --quiet --unreachable ncn-w002"},
			next)

		o.expectConfirmed(exitOK, next[1])
		o.requireInService("ncn-w002", "mine")
	})
}

func TestRefusedChoiceOfFilesIsReplaced(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.turnOff("ncn-w002")

		next := o.expectConfirmed(exitRefused, "rebuild ncn-w002 --unreachable ncn-w002 --from current")
		o.expectConfirmed(exitOK, o.findCommand(next, "--from ncn-w002=none"))
	})
}

func TestBothAnswersToTheRiskForOSDsWork(t *testing.T) {
	generations := map[string]int{
		"power on ncn-s002 --force": 1,
		"--accept ncn-s002:osds=":   2, // reinstalled
	}
	for answer, generation := range generations {
		t.Run(answer, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM12, func(o operator) {
				o.backUp("ncn-s002")
				o.turnOff("ncn-s002")

				next := o.expectConfirmed(exitRefused, "rebuild ncn-s002 --unreachable ncn-s002")
				o.expectConfirmed(exitOK, giveReasons(o.findCommand(next, answer)))

				time.Sleep(time.Hour) // power on does not wait for the boot
				o.requireInService("ncn-s002", "mine")
				require.Equal(o.t, generation, o.Machine("ncn-s002").Generation())
			})
		})
	}
}

func TestConfirmationWarnsOfReducedRedundancy(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-s002")
		o.RunCeph("osd", "out", "6", "7") // three nodes are left
		time.Sleep(time.Hour)             // let Ceph move the data off these OSDs
		o.turnOff("ncn-s002")
		require.NoError(o.t, o.Machine("ncn-s002").ReplaceDisks())

		const command = "rebuild ncn-s002 --unreachable ncn-s002"
		code, _, stderr := o.run(strings.Fields(command + " --confirm ncn-s002")...)
		require.NotEqual(o.t, exitOK, code)
		require.Contains(o.t, stderr, "--accept")

		_, stderr = o.expect(exitRefused, command+" --accept osds=ticket-7")
		require.Contains(o.t, stderr, "Redundancy is reduced")
		o.expectConfirmed(exitOK, command+" --accept osds=ticket-7")
		o.requireInService("ncn-s002", "mine")
	})
}

func TestContinueTakesConsentAfterAConfirmation(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w001")
		o.failJobAt("ncn-w001", "backup", "rebuild ncn-w001")
		o.turnOff("ncn-w001")

		_, next := o.runConfirmed("continue ncn-w001")
		require.Equal(o.t, "power on ncn-w001", next[0])
		command := o.findCommand(next, "--unreachable")
		require.Regexp(o.t, `^continue \S+ --unreachable ncn-w001$`, command)

		code, _, stderr := o.run(strings.Fields(command)...)
		require.Equal(o.t, exitRefused, code, "confirmation is required even with a job ID")
		require.Contains(o.t, stderr, "ncn-w001 will be erased")
		o.expectConfirmed(exitRefused, command+" --unreachable ncn-w002")
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())

		o.expectConfirmed(exitOK, command)
		o.requireInService("ncn-w001", "mine")
		o.expectConfirmed(exitRefused, command)
	})
}

func TestContinueTakesConsentForAnUnstartedNode(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.backUp("ncn-w002")
		o.failJobAt("ncn-s002", "backup", "rebuild ncn-s002 ncn-w002")
		o.turnOff("ncn-w002")

		o.expectConfirmed(exitOK, "continue ncn-s002 --unreachable ncn-w002")

		o.requireInService("ncn-w002", "mine")
	})
}

func TestContinueGivesUpOSDs(t *testing.T) {
	t.Run("node is running", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM12, func(o operator) {
			o.backUp("ncn-s002")
			o.failJobAt("ncn-s002", "backup", "rebuild ncn-s002")

			o.expectConfirmed(exitOK, "continue ncn-s002 --accept osds=ticket-7")

			o.requireInService("ncn-s002", "mine")
		})
	})

	t.Run("node is off", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM12, func(o operator) {
			o.backUp("ncn-s002")
			o.failJobAt("ncn-s002", "backup", "rebuild ncn-s002")
			o.turnOff("ncn-s002")

			_, next := o.runConfirmed("continue ncn-s002 --unreachable ncn-s002")
			o.expectConfirmed(exitOK, giveReasons(o.findCommand(next, "--accept ncn-s002:osds=")))

			o.requireInService("ncn-s002", "mine")
		})
	})
}

func TestContinueTakesAWaiver(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failJobAt("ncn-w001", "backup", "rebuild ncn-w001")
		o.addArgoHook()

		o.expectConfirmed(exitFailed, "continue ncn-w001")
		o.expectConfirmed(exitRefused, "continue ncn-w001 --waive identify=haste")

		o.expectConfirmed(exitOK, "continue ncn-w001 --waive hooks=ticket-7")
		require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
	})
}

func TestOpenJobTakesNoConsent(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.expectConfirmed(exitOK, "rebuild ncn-w001 --detach")

		o.expectConfirmed(exitRefused, "continue ncn-w001 --unreachable ncn-w001")

		require.Empty(o.t, o.Calls())
	})
}

func TestRollbackShowsTheNodesThatItLeaves(t *testing.T) {
	onCSMCluster(t, fakes.CSM12, func(o operator) {
		o.expectConfirmed(exitOK, "rebuild ncn-w001 --image ncn-images/k8s:0.1.110")

		code, stdout, _ := o.run("rollback", "ncn-w001", "ncn-w002", "--dry-run")

		require.Equal(o.t, exitOK, code)
		require.Regexp(o.t, `(?m)^Skipped .*: ncn-w002$`, stdout)
	})
}
