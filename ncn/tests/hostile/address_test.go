package hostile_test

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakessh"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// newSSHSite returns a site that uses real SSH, and each node's address. Its inventory comes from
// Kubernetes, and its known_hosts file lists addresses, as ssh-keyscan writes it.
func newSSHSite(t *testing.T) (*fakes.Cluster, *ncn.Site, map[string]string) {
	cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3, Fast: true})
	_, key, _ := ed25519.GenerateKey(nil)
	signer, err := ssh.NewSignerFromKey(key)
	require.NoError(t, err)
	server, err := fakessh.Serve(fakessh.Config{Cluster: cluster, AuthorizedKeys: []ssh.PublicKey{signer.PublicKey()}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = server.Close() })

	var lines []byte
	for name, addr := range server.Addrs() {
		lines = fmt.Appendln(lines, knownhosts.Normalize(addr), cluster.Machine(name).PublicHostKey())
		cluster.Kubernetes().ChangeNode(name, func(n *kube.Node) { n.Address = addr })
	}
	file := filepath.Join(t.TempDir(), "known_hosts")
	require.NoError(t, os.WriteFile(file, lines, 0o600))
	runner := sshrun.New(sshrun.Config{Signers: []ssh.Signer{signer}, KnownHosts: file})
	t.Cleanup(func() { _ = runner.Close() })

	return cluster, &ncn.Site{
		Inventory: kube.Inventory{API: cluster.Kube()}, Kube: cluster.Kube(), Exec: runner, Journal: cluster.Journal(),
		PollInterval: 20 * time.Millisecond, SettleTime: time.Millisecond,
	}, server.Addrs()
}

// A kubelet writes the status of its own Node, and copies the address and boot ID of a master.
func TestWorkerCannotRedirectItsRebootToAMaster(t *testing.T) {
	cluster, site, addrs := newSSHSite(t)
	cluster.Machine("master3").Crash()
	boot := cluster.Machine("master1").BootID()
	cluster.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address, n.BootID = addrs["master1"], boot })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.ErrorIs(t, ncn.Reboot(ctx, site.Host("worker2")), lifecycle.Precondition)

	require.Equal(t, boot, cluster.Machine("master1").BootID())
}

// The zone of an IPv6 address may be any text, and the refusal of an unknown host key has a command
// to paste. kube.Inventory drops such an address, but another inventory may not.
func TestAddressOfAWorkerPutsNoCodeIntoAdvice(t *testing.T) {
	_, site, addrs := newSSHSite(t)
	_, port, _ := net.SplitHostPort(addrs["worker2"])
	node := lifecycle.Node{Name: "worker2", Addr: net.JoinHostPort("::ffff:127.0.0.1%$(id)", port)}

	_, err := site.Exec.Run(t.Context(), node, lifecycle.Command{Name: "true", Script: "true"})

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.NotContains(t, err.Error(), "ssh-keyscan")
}

// routeByAddress gives the site an inventory from Kubernetes, and sends each command to whichever
// machine has the node's address. A machine's address is its name, and it reports hostname, in
// which $1 is that name. The result lists the commands other than ncn.inspect that have reached
// the wrong machine.
func routeByAddress(f *rig.Fixture, hostname string) (misrouted *[]string) {
	for _, m := range f.Machines() {
		f.Kubernetes().ChangeNode(m.Name(), func(n *kube.Node) { n.Address = m.Name() })
	}
	f.Site.Inventory = kube.Inventory{API: f.Kube()}

	var commands []string
	hostnameLine := regexp.MustCompile(`(?m)^hostname (.*)$`)
	route := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
		if node.Addr != "" && node.Addr != node.Name {
			node.Name = node.Addr
			if cmd.Name != "ncn.inspect" {
				commands = append(commands, cmd.Name)
			}
		}
		out, err := f.Exec().Run(ctx, node, cmd)
		out.Stdout = hostnameLine.ReplaceAll(out.Stdout, []byte("hostname "+hostname))
		return out, err
	}
	f.Site.Exec = rig.ExecFunc(route)

	time.Sleep(time.Hour) // so that no node or pod has just started
	return &commands
}

// impersonate makes the attacker's kubelet report the address and the boot ID of the victim.
func impersonate(f *rig.Fixture, attacker, victim string) {
	boot := f.Machine(victim).BootID()
	f.Kubernetes().ChangeNode(attacker, func(n *kube.Node) { n.Address, n.BootID = victim, boot })
}

// hostnames lists the ways in which a machine's hostname can relate to its Node's name.
func hostnames() map[string]string {
	return map[string]string{
		"hostname is the Node's name": "$1",
		"hostname has a domain":       "$1.example.com",
		"hostname is overridden":      "localhost",
	}
}

func TestNoOperationFollowsAForgedAddress(t *testing.T) {
	for name, hostname := range hostnames() {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			misrouted := routeByAddress(f, hostname)
			ctx := t.Context()
			host := f.Site.Host("worker2")
			require.NoError(t, ncn.Backup(ctx, host))

			for _, victim := range []string{"master1", "worker3"} {
				impersonate(f, "worker2", victim)

				_, execErr := host.Exec(ctx, lifecycle.Command{Name: "site.own", Script: "true"})
				errs := []error{
					execErr, ncn.Backup(ctx, host), ncn.Restore(ctx, host), ncn.Reboot(ctx, host),
					ncn.Reboot(ctx, host, ncn.NoDrain()), ncn.Reboot(ctx, host, ncn.Spec{If: "reboot-required"}),
				}

				for _, err := range errs {
					require.ErrorIs(t, err, lifecycle.Precondition)
				}
				require.Empty(t, *misrouted)
			}
		})
	}
}

// The machine of master1 has a hostname whose first label is the name of the compromised worker.
func TestForgedAddressOfAMachineWithTheSameShortNameIsRefused(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		misrouted := routeByAddress(f, "worker2.control.example")
		f.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address = "master1" })

		_, err := f.Site.Host("worker2").Exec(t.Context(), lifecycle.Command{Name: "site.patch", Script: "true"})

		require.Empty(t, *misrouted)
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

// A machine that is not a Node, such as a file server, may be in known_hosts too.
func TestForgedAddressOfAMachineOutsideKubernetesIsRefused(t *testing.T) {
	for name, hostname := range hostnames() {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			misrouted := routeByAddress(f, hostname)
			victim, _ := f.Kubernetes().Node("worker3")
			require.NoError(t, f.Kube().DeleteNode(t.Context(), victim.Name, victim.UID))
			f.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address = victim.Name })

			require.Error(t, ncn.Backup(t.Context(), f.Site.Host("worker2")))

			require.Empty(t, *misrouted)
		})
	}
}

// Host.Exec reads the inventory again for each command.
func TestAddressThatChangesDuringARunIsCheckedAgain(t *testing.T) {
	for name, hostname := range hostnames() {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			misrouted := routeByAddress(f, hostname)
			var execErr error
			f.Site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, ncn.Func(
				func(ctx context.Context, task ncn.Task) error {
					impersonate(f, "worker2", "master1")
					_, execErr = task.Host.Exec(ctx, lifecycle.Command{Name: "site.patch", Script: "true"})
					return execErr
				}))}

			require.Error(t, ncn.Reboot(t.Context(), f.Site.Host("worker2")))

			require.ErrorIs(t, execErr, lifecycle.Precondition)
			require.Empty(t, *misrouted)
		})
	}
}

func TestForgedAddressInAStaticInventoryClosesTheGate(t *testing.T) {
	for name, hostname := range hostnames() {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			routeByAddress(f, hostname)
			impersonate(f, "worker2", "master1")
			nodes, err := f.Site.Inventory.Nodes(t.Context())
			require.NoError(t, err)
			f.Site.Inventory = lifecycle.StaticInventory(nodes)

			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("worker2")), lifecycle.Precondition)
			require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("master1")))
		})
	}
}

func TestForgedAddressDefersOnlyItsOwnNode(t *testing.T) {
	hosts := []string{"worker1", "worker2", "worker3", "master1"}
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Role: ncn.AnyRole}
	tests := map[string]func(context.Context, *ncn.Site) error{
		"job": func(ctx context.Context, site *ncn.Site) error {
			return job.New(site.Journal, ncn.Kind(site)).Run(ctx, spec)
		},
		"timer": func(ctx context.Context, site *ncn.Site) error {
			timer := ncn.Timer{Site: site, Spec: spec}
			_, err := timer.Run(ctx)
			return err
		},
	}

	for name, run := range tests {
		t.Run(name, func(t *testing.T) {
			for name, hostname := range hostnames() {
				rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
					misrouted := routeByAddress(f, hostname)
					boots := map[string]string{}
					for _, name := range hosts {
						boots[name] = f.Machine(name).BootID()
						rig.PutFile(t, f.Cluster, name, "/run/reboot-required", "")
					}
					impersonate(f, "worker2", "master1")

					require.ErrorIs(t, run(t.Context(), f.Site), lifecycle.Deferred)

					require.Equal(t, boots["worker2"], f.Machine("worker2").BootID())
					for _, name := range []string{"worker1", "worker3", "master1"} {
						require.NotEqual(t, boots[name], f.Machine(name).BootID(), name)
					}
					require.Empty(t, *misrouted)
				})
			}
		})
	}
}
