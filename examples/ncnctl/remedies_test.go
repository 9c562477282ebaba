package main

import (
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

func TestRefusedRebootOffersSSHIfTheBMCIsDead(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		o.OnCall(func(c fakes.Call) error {
			if strings.HasPrefix(string(c.Op), "power.") {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)
		for _, flags := range []string{"--dry-run", "--confirm worker1"} {
			out, said := o.expect(exitRefused, "reboot worker1 "+flags)
			require.Contains(o.t, out+said, "bmc in the site file")
		}
	})
}

func TestRebuildRightAfterACrashOffersPowerOn(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		o.expect(exitOK, "step backup worker1")
		bmc := power.BMC{Host: o.Machine("worker1").BMC()}
		require.NoError(o.t, power.TurnOff(fakes.AllowUnsafe(o.t.Context()), o.site.Power, bmc))
		out, said := o.expect(exitRefused, "rebuild worker1 --confirm worker1")
		require.Contains(o.t, said, "ncnctl power on worker1")
		require.Contains(o.t, said, "--unreachable")
		require.NotContains(o.t, out+said, "seems to be alive")
	})
}

func TestFailureOfTheStoreHasNoHintForAnotherStep(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		var isGone atomic.Bool
		o.OnCall(func(c fakes.Call) error {
			if c.By.Step == "install" {
				isGone.Store(true)
			}
			if isGone.Load() && strings.HasPrefix(string(c.Op), "store.") {
				return lifecycle.Internal.Errorf("the store is gone")
			}
			return nil
		}, nil)
		_, _, said := o.run("rebuild", "worker1", "--confirm", "worker1", "--quiet")
		require.Contains(o.t, said, "the store is gone")
		require.NotContains(o.t, said, "console")
	})
}

func TestJobAtItsLimitNamesTheCommandsThatReplaceIt(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		id := o.detach("reboot worker1 worker3 --canary 1 --confirm lab:2")
		o.Kubernetes().Cordon("worker2", "ops")
		_, said := o.expect(exitUsage, "continue "+id+" --max-unavailable 2")
		require.Contains(o.t, said, "cancel")

		out, _ := o.expect(exitOK, "show "+id)
		commands := parseAdvice(out).commands()
		cancel, reboot := o.findLine(commands, "cancel "+id), o.findLine(commands, "reboot worker1")
		require.Less(o.t, slices.Index(commands, cancel), slices.Index(commands, reboot))
		require.Contains(o.t, reboot, "--canary 1")
		o.expect(exitOK, cancel)
		o.expect(exitOK, reboot+" --confirm lab:2")
	})
}

func TestReplacementOfAJobCannotRunWithoutItsDrainRules(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		id := o.detach("reboot worker1 worker3 --drain-must-finish app=batch --confirm lab:2")
		o.Kubernetes().Cordon("worker2", "ops")
		out, _ := o.expect(exitOK, "show "+id)
		commands := regexp.MustCompile(`ncnctl ((?:cancel|reboot) [^#\n]*)`).FindAllStringSubmatch(out, -1)
		require.Len(o.t, commands, 2, out)
		o.expect(exitOK, commands[0][1])

		code, _, _ := o.run(strings.Fields(commands[1][1] + " --confirm lab:2")...)
		require.Contains(o.t, []int{exitUsage, exitRefused}, code)
	})
}

func TestNoSuggestedCommandHasAnEmptyJobID(t *testing.T) {
	require.Equal(t, "ncnctl jobs", new(app).formatNcnctlCommand("continue", ""))
}

func TestCommandToALockedBMCIsOnlyInTheJournal(t *testing.T) {
	l := initSecuredLab(t, lab.Config{Masters: 3, Workers: 2, Storage: 1})
	code, out, said := runOn(l, "power", "cycle", "ncn-w001", "--force", "it hangs", "--confirm", "ncn-w001")
	require.Equal(t, exitOK, code, said)
	require.NotContains(t, out+said, "bmcs.locks")

	_, out, _ = runOn(l, "logs", "ncn-w001")
	require.Contains(t, out, "bmcs.locks")
	require.Contains(t, out, "CSM keeps all management nodes locked", "the site file's reason")
}

func TestAdviceAfterAFailedSoakLetsTheJobGoOn(t *testing.T) {
	const hasBMC = false
	onKubeadmSite(t, hasBMC, func(o operator) {
		time.AfterFunc(20*time.Minute, o.Machine("worker1").Reboot)
		code, next := o.runCommand("reboot worker1 worker2 --canary 1 --soak 30m --confirm lab:2")
		require.NotEqual(o.t, exitOK, code)
		require.Equal(o.t, []string{"worker1"}, o.listRebooted())

		o.expect(exitOK, o.findLine(next, "unlock worker1")+" --confirm lab:1")
		o.expect(exitOK, o.findLine(next, "continue"))

		require.Equal(o.t, []string{"worker1", "worker2"}, o.listRebooted())
	})
}
