package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// followDoctor runs doctor, and then only the recommended commands, until doctor finds nothing. It
// presses the node's power button if a hint says so. It returns all commands that were offered.
func (o operator) followDoctor(node string) (offered []string) {
	o.t.Helper()
	todo := []string{"doctor"}
	for range 10 {
		command := todo[0]
		code, stdout, stderr := o.runOnTerminal(typist(func() string { return node }), strings.Fields(command)...)
		if command == "doctor" && code == exitOK {
			return offered
		}

		printed := parseAdvice(stdout + stderr)
		offered = append(offered, printed.commands()...)
		if strings.Contains(printed.hintText(), "turn it on by hand") {
			bmc := power.BMC{Name: node, Host: o.Machine(node).BMC()}
			require.NoError(o.t, o.Power().Do(fakes.AllowUnsafe(o.t.Context()), bmc, power.ActionOn))
		}
		time.Sleep(15 * time.Minute) // long enough for a boot

		switch {
		case code != exitOK, strings.HasPrefix(command, "show "):
			require.NotEmpty(o.t, printed.next, "a dead end: %s\n%s", command, stdout)
			todo = printed.next
		case len(todo) > 1:
			todo = todo[1:]
		default:
			todo = []string{"doctor"}
		}
	}
	require.FailNow(o.t, "the advice goes in circles", "%q", offered)
	return nil
}

func TestPrintedCommandsBringBackANodeThatIsOff(t *testing.T) {
	cluster := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}
	nodes := []struct {
		node, other string
		layout      fakes.Layout
	}{
		{"worker2", "worker1", cluster},
		{"master2", "master1", cluster},
		{"host2", "host1", fakes.Layout{Standalone: 2}},
	}
	journals := []struct {
		name        string
		mayContinue bool
		arrange     func(o operator, node, other string)
	}{
		{"no job", false, func(operator, string, string) {}},
		{"finished job", false, func(o operator, node, _ string) { o.expectConfirmed(exitOK, "reboot "+node) }},
		{"canceled before the node", false, func(o operator, node, other string) {
			o.expect(exitOK, "cancel "+o.detach("reboot "+other+" "+node+" --confirm lab:2"))
		}},
		{"paused before the node", false, func(o operator, node, other string) {
			o.expect(exitOK, "pause "+o.detach("reboot "+other+" "+node+" --confirm lab:2"))
		}},
		{"failed before the node", false, func(o operator, node, other string) {
			o.refuseNode(other, ncn.Return)
			o.expectConfirmed(exitFailed, "reboot "+other+" "+node)
			o.refuseNode("", ncn.Return)
			o.expectConfirmed(exitOK, "unlock "+other)
		}},
		{"failed on the node", true, func(o operator, node, _ string) {
			o.refuseNode(node, ncn.Return)
			o.expectConfirmed(exitFailed, "reboot "+node)
			o.refuseNode("", ncn.Return)
		}},
	}

	for _, n := range nodes {
		for _, j := range journals {
			for bmc, hasBMC := range map[string]bool{"BMC": true, "no BMC": false} {
				t.Run(n.node+"/"+j.name+"/"+bmc, func(t *testing.T) {
					layout := n.layout
					layout.NoBMC = !hasBMC
					onCluster(t, layout, func(o operator) {
						j.arrange(o, n.node, n.other)
						o.Machine(n.node).Crash()
						time.Sleep(10 * time.Minute) // until the cluster has noticed

						offered := o.followDoctor(n.node)

						require.True(o.t, o.Machine(n.node).IsUp())
						require.Empty(o.t, o.locks())
						if !j.mayContinue {
							isContinue := func(command string) bool { return strings.HasPrefix(command, "continue") }
							require.False(o.t, slices.ContainsFunc(offered, isContinue), "%q", offered)
						}
					})
				})
			}
		}
	}
}

func TestPageOfANodeThatIsOffDoesNotOfferAnUpgradeThatFailedElsewhere(t *testing.T) {
	for name, node := range map[string]string{"upgraded": "worker1", "not started": "worker3"} {
		t.Run(name, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.failJobAt("worker2", "drain", "upgrade worker1 worker2 worker3 --image debian/13")
				o.Machine(node).Crash()
				time.Sleep(10 * time.Minute)

				offered := o.followDoctor(node)

				require.Contains(o.t, offered, "power on "+node)
				require.NotRegexp(o.t, "continue|rollback", strings.Join(offered, "\n"))
			})
		})
	}
}

func TestPrintedCommandsBringBackTheOnlyMaster(t *testing.T) {
	onCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}, func(o operator) {
		o.Machine("master1").Crash()
		time.Sleep(10 * time.Minute)

		o.followDoctor("master1")

		require.True(o.t, o.Machine("master1").IsUp())
	})
}

func TestPrintedCommandsBringBackANodeThatAJobHasLeftOff(t *testing.T) {
	for _, state := range []string{"failed", "canceled"} {
		t.Run(state, func(t *testing.T) {
			onKubeadmCluster(t, withBMCs, func(o operator) {
				o.failJobAt("worker2", "power-on", "reboot worker2")
				if state == "canceled" {
					o.expect(exitOK, "cancel worker2")
				}

				o.followDoctor("worker2")

				require.Empty(o.t, o.locks())
			})
		})
	}
}
