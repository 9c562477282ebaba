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

// failureCase is a command that fails, and the report that it must print.
type failureCase struct {
	name    string
	arrange func(operator) (fix func()) // fix removes the cause, and may be nil
	command string

	cause, state, next, alternative string // regular expressions
}

func failStep(step string) func(operator) func() {
	return func(o operator) func() {
		o.failAt("ncn-w001", step)
		return o.clearFault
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
		o.expectConfirmed(exitOK, "power off "+node+" --force test")
		time.Sleep(since)
		return nil
	}
}

func failFirmware(o operator) func() {
	o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Internal.Errorf("bad checksum"))
	return nil
}

func listFailureCases() []failureCase {
	const (
		oneNode  = " ncn-w001 --confirm lab:1"
		twoNodes = " ncn-w001 ncn-w002 --confirm lab:2"

		healthy  = `ncn-w001 (is|was not rebooted and is back) in service\.$`
		cordoned = `: reachable, cordoned\.$`
		forcedOn = "power on ncn-s002 --force "
		none     = "^$"
	)
	return []failureCase{
		{
			name: "boot",
			arrange: func(o operator) func() {
				spec := ncn.Spec{Role: ncn.Worker, BootTimeout: lifecycle.Duration(100 * time.Second)}
				require.Error(o.t, ncn.Rebuild(o.t.Context(), o.site.Host("ncn-w001"), spec))
				return nil // the node comes up late
			},
			command: "show ncn-w001 --watch",
			cause:   "boot: timed out", state: "unreachable.* cordoned",
			next: "continue ", alternative: "--unreachable",
		},
		{
			name: "restore", arrange: failStep("restore"), command: "rebuild" + oneNode,
			cause: "restore: ", state: "reachable, system awaiting-restore",
			next: "continue ", alternative: "restore .*\nstep post-rebuild-kube",
		},
		{
			name: "check", arrange: failCheck(ncn.Return), command: "reboot" + twoNodes,
			cause: "logged in", state: cordoned, next: "continue ", alternative: "uncordon",
		},
		{
			name: "refusing check", arrange: failCheck(ncn.Planning), command: "reboot" + oneNode,
			cause: "logged in", state: healthy, next: "reboot ", alternative: none,
		},
		{
			name: "deferred", arrange: failCheck(ncn.Disruption), command: "reboot" + twoNodes,
			cause: "logged in[^;]*$", state: healthy, next: "continue ", alternative: none,
		},
		{
			name: "action", arrange: failFirmware, command: "show ncn-w001 --watch",
			cause: "bad checksum", state: cordoned, next: "continue ", alternative: none,
		},
		{
			name: "another job's node", arrange: failFirmware, command: "reboot ncn-w002 --confirm lab:1",
			cause: "limit of unavailable.* ncn-w001 cannot return to service", state: `ncn-w002 .*in service\.$`,
			next: "continue .*\nreboot ", alternative: none,
		},
		{
			name: "drain",
			arrange: func(o operator) func() {
				o.blockEvictionsOfBSS()
				return func() { o.Kubernetes().RemoveBudget("services", "never") }
			},
			command: "reboot" + oneNode,
			cause:   "PodDisruptionBudget services/never", state: healthy, next: "continue ", alternative: none,
		},
		{
			name: "dead worker", arrange: forceOff("ncn-w001", time.Hour), command: "rebuild" + oneNode,
			cause: "is unreachable", state: `off, not ready\.$`,
			next: "power on ncn-w001(\n|$)", alternative: "--unreachable",
		},
		{
			name: "dead storage", arrange: forceOff("ncn-s002", time.Hour), command: "rebuild ncn-s002",
			cause: "is unreachable", state: "off", next: forcedOn, alternative: "osds=",
		},
		{
			name: "storage just off", arrange: forceOff("ncn-s002", 0), command: "rebuild ncn-s002",
			cause: "is unreachable", state: "off", next: forcedOn, alternative: "osds=",
		},
		{
			name: "refused power-on", arrange: forceOff("ncn-s002", time.Hour), command: "power on ncn-s002",
			cause: "OSDs", state: "off", next: forcedOn, alternative: none,
		},
		{
			name: "storage under maintenance",
			arrange: func(o operator) func() {
				o.expectConfirmed(exitOK, "power off ncn-s002")
				return nil
			},
			command: "reboot ncn-s001 --confirm lab:1",
			cause:   "ncn-s002", state: "ncn-s001: reachable", next: forcedOn, alternative: none,
		},
		{
			name: "choice of files",
			arrange: func(o operator) func() {
				o.writeKeptFile("ncn-w001", "older")
				o.failJobAt("ncn-w001", "restore", "rebuild ncn-w001")
				o.writeKeptFile("ncn-w001", "mine")
				return nil
			},
			command: "continue" + oneNode,
			cause:   "choose the files", state: "awaiting-restore",
			next: "continue .*=ncn-backups/", alternative: "=current",
		},
		{
			name: "canceled",
			arrange: func(o operator) func() {
				o.expect(exitOK, "cancel "+o.detach("reboot"+oneNode)+" --reason mistake")
				return nil
			},
			command: "show ncn-w001 --watch",
			cause:   "canceled by", state: none, next: "show ", alternative: "continue .*resume the canceled job",
		},
	}
}

// followAdvice runs the suggested commands an hour apart, so that nodes can boot. All must succeed,
// and none may override a safety check.
func (o operator) followAdvice(commands []string) {
	require.NotEmpty(o.t, commands)
	for _, command := range commands {
		require.NotRegexp(o.t, `--unreachable|--accept|--confirm|=none|unlock .*--force`, command)
		time.Sleep(time.Hour)
		o.expectConfirmed(exitOK, command)
	}
	require.Empty(o.t, o.Check())
}

func TestFailureHasOneCauseAStateAndANextCommandThatWorks(t *testing.T) {
	for _, tt := range listFailureCases() {
		t.Run(tt.name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM12, func(o operator) {
				fix := tt.arrange(o)

				_, _, stderr := o.run(strings.Fields(tt.command + " --quiet")...)

				failure := parseFailure(o.t, stderr)
				require.NotContains(o.t, firstLine(failure.cause), "Also")
				require.Regexp(o.t, tt.cause, failure.cause)
				require.Regexp(o.t, tt.state, failure.outcome)
				require.Regexp(o.t, "^"+tt.next, failure.nextText())
				require.Regexp(o.t, tt.alternative, failure.alternativeText())

				if fix != nil {
					fix()
				}
				o.followAdvice(failure.next)
			})
		})
	}
}

func TestFailedComputeNodeHasTheSameLayout(t *testing.T) {
	onCluster(t, fakes.Layout{Masters: 1, Workers: 1, Compute: 2}, func(o operator) {
		compute := o.Compute()
		node := compute.Nodes()[1]
		compute.CreateGroup("old", compute.Nodes()...)
		compute.CreateGroup("busy")
		compute.CreateGroup("bad")
		compute.CreateBOSTemplate("cos", "old", "busy")
		compute.SetBootFault(node, memcompute.NeverBoots)

		_, stderr := o.expect(exitPartial, "crus --starting-label old --upgrading-label busy --failed-label bad "+
			"--image cos --max-booting 1 --confirm lab:2 --quiet")

		failure := parseFailure(o.t, stderr)
		require.Contains(o.t, failure.outcome, "The reboot of "+node+" has started")

		compute.SetBootFault(node, "")
		o.followAdvice(failure.next)
	})
}

func TestShowAndNodesNameTheStateOfANodeThatIsOff(t *testing.T) {
	onCSMCluster(t, fakes.CSM12, func(o operator) {
		forceOff("ncn-s002", time.Hour)(o)

		stdout, _ := o.expect(exitOK, "nodes")
		require.Regexp(o.t, `\nncn-s001 .* reachable\nncn-s002 .* off\b`, stdout)

		stdout, _ = o.expect(exitOK, "show ncn-s002")
		require.Contains(o.t, stdout, "\nStatus: off")
		require.Regexp(o.t, "^power on ncn-s002 ", parseAdvice(stdout).nextText())
		o.followAdvice(parseAdvice(stdout).commands())
	})
}

func TestPowerOnIsNotAdvisedWhereItWouldNotHelp(t *testing.T) {
	tests := map[string]struct{ advisesCycle bool }{
		"ncn-w001": {advisesCycle: true},
		"ncn-s002": {advisesCycle: false},
	}
	for node, tt := range tests {
		t.Run(node, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM12, func(o operator) {
				o.turnOff(node)
				o.BreakBootImage("ncn-images/k8s/0.1.109")
				o.BreakBootImage("ncn-images/ceph/0.1.109")
				require.NoError(o.t, power.TurnOn(o.t.Context(), o.Power(), power.BMC{Host: o.Machine(node).BMC()}))

				_, stderr := o.expect(exitRefused, "rebuild "+node)

				require.NotContains(o.t, stderr, "ncnctl power on")
				require.Contains(o.t, stderr, "its power is on")
				require.Equal(o.t, tt.advisesCycle, strings.Contains(stderr, "power cycle"), stderr)
				require.NotContains(o.t, parseFailure(o.t, stderr).nextText(), "--unreachable")
			})
		})
	}
}

func TestContinueWarnsOnlyOfNodesThatItMayErase(t *testing.T) {
	tests := []struct{ step, nodes, flags, want string }{
		{step: "backup", nodes: "ncn-w001", want: "may be erased: ncn-w001\n"},
		{step: "restore", nodes: "ncn-w001", want: "erases no node"},
		{step: "boot", nodes: "ncn-w001", want: "erases no node"}, // the node comes up late
		{step: "restore", nodes: "ncn-w001 ncn-w002", want: "may be erased: ncn-w002\n"},
		{step: "restore", nodes: "ncn-w001", flags: " --unreachable ncn-w001", want: "may be erased: ncn-w001\n"},
	}
	for _, tt := range tests {
		t.Run(tt.step+" "+tt.nodes+tt.flags, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM12, func(o operator) {
				o.failJobAt("ncn-w001", tt.step, "rebuild "+tt.nodes)
				time.Sleep(time.Hour) // let a boot that has begun finish

				_, stderr := o.expectNoChange(exitRefused, "continue ncn-w001"+tt.flags)
				require.Contains(o.t, stderr, tt.want)

				o.expectConfirmed(exitOK, "continue ncn-w001")
				require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
			})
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

				_, _, stderr := o.run(command, node, "--confirm", node)

				_, report, _ := strings.Cut(stderr, "Error:")
				require.Contains(o.t, report, "kube-system/dns")
				require.Contains(o.t, report, "the role was revoked")
			})
		})
	}
}
