package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// failureScene is a command that fails. The wanted texts are regular expressions.
type failureScene struct {
	name    string
	arrange func(operator) (correct func()) // correct ends the cause, and may be nil
	command string

	cause, state, next, or string
}

func failStep(step string) func(operator) func() {
	return func(o operator) func() {
		o.failAt("ncn-w001", step)
		return func() { o.OnCall(nil, nil) }
	}
}

func failCheck(before ncn.CheckStage) func(operator) func() {
	return func(o operator) func() {
		o.refuseNode("ncn-w001", before)
		return func() { o.refuseNode("", before) }
	}
}

func forceOff(node string, since time.Duration) func(operator) func() {
	return func(o operator) func() {
		o.requireCode(exitOK, "power off "+node+" --force test")
		time.Sleep(since)
		return nil
	}
}

func failFirmware(o operator) func() {
	o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Internal.Errorf("bad checksum"))
	return nil
}

func listFailureScenes() []failureScene {
	const one, two = " ncn-w001 --confirm lab:1", " ncn-w001 ncn-w002 --confirm lab:2"
	const healthy, cordoned = `ncn-w001 (is|was not rebooted and is back) in service\.$`, `: reachable, cordoned\.$`
	const forcedOn = "power on ncn-s002 --force "
	return []failureScene{
		{
			"boot", func(o operator) func() {
				spec := ncn.Spec{Role: ncn.Worker, BootTimeout: lifecycle.Duration(100 * time.Second)}
				require.Error(o.t, ncn.Rebuild(o.t.Context(), o.site.Host("ncn-w001"), spec))
				return nil // the node comes up late
			}, "show ncn-w001 --watch", "boot: timed out", "unreachable.* cordoned", "continue ", "--unreachable",
		},
		{
			"restore",
			failStep("restore"),
			"rebuild" + one,
			"restore: ",
			"reachable, system awaiting-restore",
			"continue ",
			"step restore .*\nstep post-rebuild-kube",
		},
		{"check", failCheck(ncn.Return), "reboot" + two, "logged in", cordoned, "continue ", "uncordon"},
		{"refusing check", failCheck(ncn.Planning), "reboot" + one, "logged in", healthy, "reboot ", "^$"},
		{"deferred", failCheck(ncn.Disruption), "reboot" + two, "logged in[^;]*$", healthy, "continue ", "^$"},
		{"action", failFirmware, "show ncn-w001 --watch", "bad checksum", cordoned, "continue ", "^$"},
		{
			"another job's node", failFirmware, "reboot ncn-w002 --confirm lab:1",
			"limit of unavailable", `ncn-w002 .*in service\.$`, "continue .*\ncontinue ", "^$",
		},
		{
			"drain", func(o operator) func() {
				o.blockEvictionsOfBSS()
				return func() { o.Kubernetes().RemoveBudget("services", "never") }
			}, "reboot" + one, "PodDisruptionBudget services/never", healthy, "continue ", "^$",
		},
		{
			"dead worker", forceOff("ncn-w001", time.Hour), "rebuild" + one,
			"is unreachable", `off, not ready\.$`, "power on ncn-w001(\n|$)", "--unreachable",
		},
		{
			"dead storage",
			forceOff("ncn-s002", time.Hour),
			"rebuild ncn-s002",
			"is unreachable",
			"off",
			forcedOn,
			"osds=",
		},
		{"storage just off", forceOff("ncn-s002", 0), "rebuild ncn-s002", "is unreachable", "off", forcedOn, "osds="},
		{"refused power-on", forceOff("ncn-s002", time.Hour), "power on ncn-s002", "OSDs", "off", forcedOn, "^$"},
		{
			"storage under maintenance", func(o operator) func() {
				o.requireCode(exitOK, "power off ncn-s002")
				return nil
			}, "reboot ncn-s001 --confirm lab:1", "ncn-s002", "ncn-s001: reachable", forcedOn, "^$",
		},
		{
			"choice of files", func(o operator) func() {
				o.writeKeptFile("ncn-w001", "older")
				o.failJobAt("ncn-w001", "restore", "rebuild ncn-w001")
				o.writeKeptFile("ncn-w001", "mine")
				return nil
			}, "continue" + one, "choose the files", "awaiting-restore", "continue .*=ncn-backups/", "=current",
		},
		{
			"canceled", func(o operator) func() {
				o.expect(exitOK, "cancel "+o.detach("reboot"+one)+" --reason mistake")
				return nil
			}, "show ncn-w001 --watch", "canceled by", "^$", "show ", "continue .*resume the canceled job",
		},
	}
}

// follow types the commands, and gives each node the time to boot.
func (o operator) follow(commands []string) {
	require.NotEmpty(o.t, commands)
	for _, command := range commands {
		require.NotRegexp(o.t, `--unreachable|--accept|--confirm|=none|unlock .*--force`, command)
		time.Sleep(time.Hour)
		o.requireCode(exitOK, command)
	}
	require.Empty(o.t, o.Check())
}

func TestFailureHasOneCauseAStateAndANextCommandThatWorks(t *testing.T) {
	for _, c := range listFailureScenes() {
		t.Run(c.name, func(t *testing.T) {
			asOperator(t, fakes.CSM12, func(o operator) {
				correct := c.arrange(o)
				_, _, said := o.run(strings.Fields(c.command + " --quiet")...)
				failure := parseFailure(o.t, said)
				require.NotContains(o.t, firstLine(failure.cause), "Also")
				require.Regexp(o.t, c.cause, failure.cause)
				require.Regexp(o.t, c.state, failure.outcome)
				require.Regexp(o.t, "^"+c.next, failure.nextText())
				require.Regexp(o.t, c.or, failure.alternativeText())
				if correct != nil {
					correct()
				}
				o.follow(failure.next)
			})
		})
	}
}

func TestFailedComputeNodeHasTheSameLayout(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.Cluster = fakes.NewCluster(o.t, fakes.Layout{Masters: 1, Workers: 1, Compute: 2})
		o.site = o.Site()
		compute, node := o.Compute(), o.Compute().Nodes()[1]
		compute.CreateGroup("old", compute.Nodes()...)
		compute.CreateGroup("busy")
		compute.CreateGroup("bad")
		compute.CreateBOSTemplate("cos", "old", "busy")
		compute.SetBootFault(node, memcompute.NeverBoots)
		_, said := o.expect(exitPartial, "crus --starting-label old --upgrading-label busy --failed-label bad "+
			"--image cos --max-booting 1 --confirm lab:2 --quiet")
		failure := parseFailure(o.t, said)
		require.Contains(o.t, failure.outcome, "The reboot of "+node+" has started")
		compute.SetBootFault(node, "")
		o.follow(failure.next)
	})
}

func TestShowAndNodesNameTheStateOfANodeThatIsOff(t *testing.T) {
	asOperator(t, fakes.CSM12, func(o operator) {
		forceOff("ncn-s002", time.Hour)(o)
		out, _ := o.expect(exitOK, "nodes")
		require.Regexp(o.t, `\nncn-s001 .* reachable\nncn-s002 .* off\b`, out)
		out, _ = o.expect(exitOK, "show ncn-s002")
		require.Contains(o.t, out, "\nStatus: off")
		require.Regexp(o.t, "^power on ncn-s002 ", parseAdvice(out).nextText())
		o.follow(parseAdvice(out).commands())
	})
}

func TestPowerOnIsNotAdvisedWhereItWouldNotHelp(t *testing.T) {
	for _, node := range []string{"ncn-w001", "ncn-s002"} {
		asOperator(t, fakes.CSM12, func(o operator) {
			o.kill(node)
			o.BreakBootImage("ncn-images/k8s/0.1.109")
			o.BreakBootImage("ncn-images/ceph/0.1.109")
			require.NoError(o.t, power.TurnOn(o.t.Context(), o.Power(), power.BMC{Host: o.Machine(node).BMC()}))
			_, said := o.expect(exitRefused, "rebuild "+node)
			require.NotContains(o.t, said, "ncnctl power on")
			require.Contains(o.t, said, "its power is on")
			require.Equal(o.t, node == "ncn-w001", strings.Contains(said, "power cycle"))
			require.NotContains(o.t, parseFailure(o.t, said).nextText(), "--unreachable")
		})
	}
}

func TestContinueWarnsOnlyOfNodesThatItMayErase(t *testing.T) {
	for _, c := range []struct{ step, nodes, flags, want string }{
		{"backup", "ncn-w001", "", "may be erased: ncn-w001\n"},
		{"restore", "ncn-w001", "", "erases no node"},
		{"boot", "ncn-w001", "", "erases no node"}, // the node comes up late
		{"restore", "ncn-w001 ncn-w002", "", "may be erased: ncn-w002\n"},
		{"restore", "ncn-w001", " --unreachable ncn-w001", "may be erased: ncn-w001\n"},
	} {
		asOperator(t, fakes.CSM12, func(o operator) {
			o.failJobAt("ncn-w001", c.step, "rebuild "+c.nodes)
			time.Sleep(time.Hour)
			_, said := o.expectNoChange(exitRefused, "continue ncn-w001"+c.flags)
			require.Contains(o.t, said, c.want)
			o.requireCode(exitOK, "continue ncn-w001")
			require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
		})
	}
}

func TestStuckDrainDoesNotHideAFailedUncordon(t *testing.T) {
	for _, command := range []string{"drain", "reboot"} {
		t.Run(command, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				node := o.blockDNSEvictions()
				time.AfterFunc(5*time.Minute, func() { // the node is cordoned by now
					o.OnCall(func(call fakes.Call) error {
						if call.Op == fakes.KubePatchNode {
							return lifecycle.Denied.Errorf("the role was revoked")
						}
						return nil
					}, nil)
				})

				_, _, said := o.run(command, node, "--confirm", node)

				_, report, _ := strings.Cut(said, "Error:")
				require.Contains(o.t, report, "kube-system/dns")
				require.Contains(o.t, report, "the role was revoked")
			})
		})
	}
}
