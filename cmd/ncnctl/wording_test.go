package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

// goWords matches names and error texts that mean something only to a Go programmer.
const goWords = `\b[A-Za-z]+\.[A-Z][a-zA-Z]+|\bnil\b|\b(rebootIf|maxConcurrent|gracePeriod|startFirst)\b|time: `

func TestErrorsUseTheWordsOfTheCommandLine(t *testing.T) {
	tests := map[string]string{
		"maintain --all --reboot-if reboot-required": "--reboot-if needs an action to follow; to name an action",
		"reboot --all --soak 5":                      `--soak: "5" is not a duration: use a number with a unit`,
		"reboot --all --timeout 1d":                  `--timeout: "1d" is not a duration`,
		"reboot --all --drain-start-first soon":      `--drain-start-first: "soon" is not a duration`,
		"reboot --all --soak=-1s":                    "--soak is negative",
		"reboot --all --canary=-1":                   "--canary is negative",
		"reboot --all --max-concurrent=-1":           "--max-concurrent is negative",
		"reboot --all --id 2027/01":                  `"2027/01" is not a valid ID`,
		"reboot hots1":                               "did you mean host1?",
		"reboot host2.example.com":                   "did you mean host2?",
		"reboot --all --exclude HOST3.example.com":   "did you mean host3?",
		"reboot web":                                 "did you mean the group web (--group web)?",
		"reboot host9":                               "the inventory has no such node\n",
		"reboot printer":                             "the inventory has no such node\n",
		"reboot --all --not-before 2030-01-02T00:00:00Z --not-after 2030-01-01T00:00:00Z": "--not-after is not " +
			"later than --not-before",
	}
	for command, want := range tests {
		t.Run(command, func(t *testing.T) {
			onPatchedHosts(t, func(o operator, _ *[]string) {
				o.site.Groups = map[string]ncn.Group{"web": {}}

				code, stdout, stderr := o.run(strings.Fields(command)...)

				require.NotEqual(o.t, exitOK, code)
				require.Contains(o.t, stderr, want)
				require.NotRegexp(o.t, goWords, stdout+stderr)
			})
		})
	}
}

func TestRepeatedIDNamesTheFlagThatDiffers(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		const command = "maintain --all --action patch --id first --confirm lab:3"
		o.detach(command + " --max-concurrent 2 --max-unavailable 2")

		for _, flag := range []string{"--reboot-if reboot-required", "--max-concurrent 1", "--canary 1", "--soak 1h"} {
			_, stderr := o.expect(exitRefused, command+" "+flag)

			require.Contains(o.t, stderr, "job first has other settings for "+strings.Fields(flag)[0]+";")
		}
		o.expect(exitOK, command+" --max-concurrent 2")
	})
}

func TestFailedCheckIsNamedOnce(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		o.failPatchRun("host1", ncn.Return)

		stdout, _ := o.expect(exitOK, "show first")

		require.Contains(o.t, stdout, "check app-return: timed out after 10s: the application is down")
	})
}

func TestLogsOfAStepComeFromTheNewestJobThatHasIt(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		o.expectConfirmed(exitOK, "maintain host1 --action patch")
		o.expectConfirmed(exitOK, "reboot host1")

		stdout, _ := o.expect(exitOK, "logs host1 action-patch")

		require.Contains(o.t, stdout, "host1 action-patch: ")
	})
}

func TestRescueCopyIsNotCalledAPartialBackup(t *testing.T) {
	entry := backupEntry{Verdict: "good", Partial: true, Default: true, isRescueCopy: true}

	require.Equal(t, "good, rescue copy", entry.formatStatus())
}

func TestConditionThatHoldsNowhereIsNamed(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		_, stderr := o.expect(exitOK, "maintain --all --action patch --if reboot-required")

		require.Contains(o.t, stderr, "All nodes are skipped: reboot-required does not hold")
	})
}
