package fakes_test

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// ownProgram is a hand-written program that uses a site's transports without a job.
type ownProgram struct {
	*testing.T
	ctx                       context.Context
	cluster                   *fakes.Cluster
	masters, workers, storage []string
}

func newOwnProgram(ctx context.Context, t *testing.T, layout fakes.Layout) ownProgram {
	p := ownProgram{T: t, ctx: ctx, cluster: fakes.New(layout)}
	nodes, err := p.cluster.Nodes(ctx)
	require.NoError(t, err)

	names := map[lifecycle.Role][]string{}
	for _, n := range nodes {
		names[n.Role] = append(names[n.Role], n.Name)
	}
	p.masters = names[lifecycle.Master]
	p.workers = names[lifecycle.Worker]
	p.storage = names[lifecycle.Storage]

	commands := map[string]func(*fakes.Machine){
		"reboot":    (*fakes.Machine).Reboot,
		"poweroff":  (*fakes.Machine).PowerOff,
		"stop-etcd": func(m *fakes.Machine) { m.SetServiceEnabled("etcd.service", false) },
		"stop-ceph": func(m *fakes.Machine) { m.SetServiceEnabled("ceph.target", false) },
	}
	for name, effect := range commands {
		p.cluster.HandleCommand(name, func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			effect(m)
			return nil
		})
	}
	return p
}

func (p ownProgram) bmc(node string) power.BMC { return power.BMC{Host: p.cluster.Machine(node).BMC()} }

func (p ownProgram) drain(nodes ...string) {
	for _, node := range nodes {
		require.NoError(p, kube.Drain(p.ctx, p.cluster.Kube(), node, kube.WithPolicy(kube.Policy{EmptyDir: true})))
	}
}

func (p ownProgram) uncordon(node string) {
	require.NoError(p, kube.Uncordon(p.ctx, p.cluster.Kube(), node))
}

func (p ownProgram) turnOff(nodes ...string) {
	for _, node := range nodes {
		require.NoError(p, power.TurnOff(p.ctx, p.cluster.Power(), p.bmc(node)))
	}
}

func (p ownProgram) turnOnAndWait(node string) {
	require.NoError(p, power.TurnOn(p.ctx, p.cluster.Power(), p.bmc(node)))
	time.Sleep(time.Hour) // long enough for any boot
}

// send sends a power command to each node, and does not wait for its effect.
func (p ownProgram) send(action power.Action, nodes ...string) {
	for _, node := range nodes {
		require.NoError(p, p.cluster.Power().Do(p.ctx, p.bmc(node), action))
	}
}

func (p ownProgram) run(command string, nodes ...string) {
	for _, node := range nodes {
		cmd := lifecycle.Command{Name: command, Script: command}
		_, err := p.cluster.Exec().Run(p.ctx, lifecycle.Node{Name: node}, cmd)
		require.NoError(p, err)
	}
}

func (p ownProgram) removeFromEtcd(nodes ...string) {
	time.Sleep(time.Minute) // etcd refuses changes right after its start
	for _, node := range nodes {
		members, err := p.cluster.Etcd().Members(p.ctx)
		require.NoError(p, err)
		i := slices.IndexFunc(members, func(m etcd.Member) bool { return m.Name == node })
		require.NoError(p, p.cluster.Etcd().Remove(p.ctx, members[i].ID))
	}
}

func TestFakesReportAProgramThatCutsPowerUnsafely(t *testing.T) {
	layouts := map[string]fakes.Layout{
		"CSM":     {Masters: 3, Workers: 4, Storage: 5},
		"kubeadm": {Kubeadm: true, Masters: 3, Workers: 4},
	}
	for _, row := range []struct {
		name     string
		want     string // the invariant; empty for a safe program
		needsCSM bool
		program  func(p ownProgram)
	}{
		{name: "power off without a drain", want: "I15", program: func(p ownProgram) { p.turnOff(p.workers[0]) }},
		{name: "power cycle without a drain", want: "I15", program: func(p ownProgram) {
			p.send(power.ActionCycle, p.workers[0])
		}},
		{name: "reboot command without a drain", want: "I15", program: func(p ownProgram) {
			p.run("reboot", p.workers[0])
		}},
		{name: "poweroff command without a drain", want: "I15", program: func(p ownProgram) {
			p.run("poweroff", p.workers[0])
		}},
		{name: "two masters off", want: "I1", program: func(p ownProgram) {
			p.drain(p.masters[1:]...)
			p.turnOff(p.masters[1:]...)
		}},
		{name: "two masters reset at once", want: "I1", program: func(p ownProgram) {
			p.drain(p.masters[1:]...)
			p.send(power.ActionReset, p.masters[1:]...)
		}},
		{name: "a master off while another is dead", want: "I1", program: func(p ownProgram) {
			p.drain(p.masters[1])
			p.cluster.Machine(p.masters[2]).Crash()
			p.turnOff(p.masters[1])
		}},
		{name: "all masters rebooted by a command", want: "I1", program: func(p ownProgram) {
			p.drain(p.masters...)
			p.run("reboot", p.masters...)
		}},
		{name: "etcd stopped on two masters", want: "I1", program: func(p ownProgram) {
			p.run("stop-etcd", p.masters[1:]...)
		}},
		{name: "two etcd members removed", want: "I1", program: func(p ownProgram) {
			p.removeFromEtcd(p.masters[1:]...)
		}},
		{name: "one etcd member removed and another off", want: "I1", program: func(p ownProgram) {
			p.drain(p.masters[1])
			p.removeFromEtcd(p.masters[2])
			p.turnOff(p.masters[1])
		}},
		{name: "all storage nodes off", want: "I1", needsCSM: true, program: func(p ownProgram) {
			p.turnOff(p.storage...)
		}},
		{name: "two storage nodes without monitors rebooted", want: "I1", needsCSM: true, program: func(p ownProgram) {
			p.run("reboot", p.storage[3:]...)
		}},
		{name: "Ceph stopped on two nodes", want: "I1", needsCSM: true, program: func(p ownProgram) {
			p.run("stop-ceph", p.storage[:2]...)
		}},
		{name: "uncordon of a node that is off", want: "I17", program: func(p ownProgram) {
			p.drain(p.workers[0])
			p.turnOff(p.workers[0])
			p.uncordon(p.workers[0])
		}},
		{name: "uncordon right after a reboot command", want: "I17", program: func(p ownProgram) {
			p.drain(p.workers[0])
			p.run("reboot", p.workers[0])
			p.uncordon(p.workers[0])
		}},
		{name: "uncordon after ncn.PowerOff", want: "I17", program: func(p ownProgram) {
			p.drain(p.workers[0])
			require.NoError(p, ncn.PowerOff(p.ctx, p.cluster.Site().Host(p.workers[0])))
			p.uncordon(p.workers[0])
		}},

		{name: "one drained node at a time", program: func(p ownProgram) {
			for _, node := range slices.Concat(p.masters, p.workers) {
				p.drain(node)
				p.turnOff(node)
				p.turnOnAndWait(node)
				p.uncordon(node)
			}
		}},
		{name: "one storage node at a time", needsCSM: true, program: func(p ownProgram) {
			for _, node := range p.storage {
				p.turnOff(node)
				p.turnOnAndWait(node)
			}
		}},
		{name: "one etcd member removed", program: func(p ownProgram) {
			p.drain(p.masters[1])
			p.removeFromEtcd(p.masters[1])
			p.turnOff(p.masters[1])
		}},
		{name: "dead nodes turned off", program: func(p ownProgram) {
			for _, m := range p.cluster.Machines() {
				m.Crash()
				p.send(power.ActionOff, m.Name())
			}
		}},
		{name: "drain of a crashed node undone", program: func(p ownProgram) {
			p.drain(p.workers[0])
			p.cluster.Machine(p.workers[0]).Crash()
			p.uncordon(p.workers[0])
		}},
		{name: "faults injected", program: func(p ownProgram) {
			p.drain(p.workers[0])
			p.turnOff(p.workers[0])
			p.cluster.Kubernetes().Uncordon(p.workers[0])
			for _, m := range p.cluster.Machines() {
				m.SetServiceEnabled("etcd.service", false)
				m.SetServiceEnabled("ceph.target", false)
				m.Reboot()
			}
		}},
		{name: "power off forced by name, with an own journal", program: func(p ownProgram) {
			site := p.cluster.Site()
			site.Journal = journal.NewMemory()
			p.cluster.Machine(p.masters[2]).Crash()
			for _, node := range slices.Concat(p.workers[:1], p.storage, p.masters[1:2]) {
				require.NoError(p, ncn.PowerOff(p.ctx, site.Host(node), ncn.Force("smoke in the rack")))
			}
		}},
	} {
		for site, layout := range layouts {
			if row.needsCSM && layout.Kubeadm {
				continue
			}
			t.Run(row.name+"/"+site, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p := newOwnProgram(t.Context(), t, layout)

					row.program(p)

					if row.want == "" {
						require.Empty(t, p.cluster.Check())
						return
					}
					require.Equal(t, []string{row.want}, slices.Compact(violatedInvariants(p.cluster)))

					// The same program is accepted if it is unsafe on purpose.
					deliberate := newOwnProgram(fakes.AllowUnsafe(t.Context()), t, layout)
					row.program(deliberate)
					require.Empty(t, deliberate.cluster.Check())
				})
			})
		}
	}
}
