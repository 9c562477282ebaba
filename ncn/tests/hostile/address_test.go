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
	"testing/synctest"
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

// newSSHSite has its inventory from Kubernetes, and known_hosts by address, as ssh-keyscan writes
// it. The last result has the address of each node.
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
	w, site, addrs := newSSHSite(t)
	w.Machine("master3").Crash()
	boot := w.Machine("master1").BootID()
	w.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address, n.BootID = addrs["master1"], boot })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.ErrorIs(t, ncn.Reboot(ctx, site.Host("worker2")), lifecycle.Precondition)
	require.Equal(t, boot, w.Machine("master1").BootID())
}

// The zone of an IPv6 address may be any text, and the refusal of an unknown host key has a command
// to paste. kube.Inventory drops such an address, but another inventory may not.
func TestAddressOfAWorkerPutsNoCodeIntoAdvice(t *testing.T) {
	_, site, addrs := newSSHSite(t)
	_, port, _ := net.SplitHostPort(addrs["worker2"])
	node := lifecycle.Node{Name: "worker2", Addr: net.JoinHostPort("::ffff:127.0.0.1%$(id)", port)}

	_, err := site.Exec.Run(t.Context(), node, lifecycle.Command{Name: "true", Script: "true"})
	command := regexp.MustCompile("ssh-keyscan [^`]*").FindString(fmt.Sprint(err))
	require.Contains(t, command, "$(id)")
	require.NotContains(t, regexp.MustCompile(`'[^']*'`).ReplaceAllString(command, ""), "$(id)")
}

// routedCluster has its inventory from Kubernetes. The address of each machine is its name, and a
// command goes to whichever machine has the node's address.
type routedCluster struct {
	*fakes.Cluster
	site *ncn.Site
	// misrouted are the commands that have reached another machine, except for ncn.inspect.
	misrouted []string
}

// onRoutedCluster replaces the hostname of each machine by the template, in which $1 is its name.
func onRoutedCluster(t *testing.T, name, hostname string, test func(*testing.T, *routedCluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, rig.PlainLayout())
			c := &routedCluster{Cluster: cluster, site: cluster.Site()}
			for _, m := range cluster.Machines() {
				cluster.Kubernetes().ChangeNode(m.Name(), func(n *kube.Node) { n.Address = m.Name() })
			}
			hostnameLine := regexp.MustCompile(`(?m)^hostname (.*)$`)
			c.site.Inventory = kube.Inventory{API: cluster.Kube()}
			c.site.Exec = rig.ExecFunc(
				func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
					if node.Addr != "" && node.Addr != node.Name {
						node.Name = node.Addr
						if cmd.Name != "ncn.inspect" {
							c.misrouted = append(c.misrouted, cmd.Name)
						}
					}
					out, err := cluster.Exec().Run(ctx, node, cmd)
					out.Stdout = hostnameLine.ReplaceAll(out.Stdout, []byte("hostname "+hostname))
					return out, err
				})
			time.Sleep(time.Hour)
			test(t, c)
		})
	})
}

// impersonate makes the kubelet of worker2 report the address and the boot ID of the victim.
func (c *routedCluster) impersonate(victim string) {
	boot := c.Machine(victim).BootID()
	c.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address, n.BootID = victim, boot })
}

func forEachNaming(t *testing.T, test func(*testing.T, *routedCluster)) {
	onRoutedCluster(t, "hostname is the Node's name", "$1", test)
	onRoutedCluster(t, "hostname has a domain", "$1.example.com", test)
	onRoutedCluster(t, "hostname is overridden", "localhost", test)
}

func TestNoOperationFollowsAForgedAddress(t *testing.T) {
	forEachNaming(t, func(t *testing.T, c *routedCluster) {
		ctx, host := t.Context(), c.site.Host("worker2")
		require.NoError(t, ncn.Backup(ctx, host))
		for _, victim := range []string{"master1", "worker3"} {
			c.impersonate(victim)
			_, execErr := host.Exec(ctx, lifecycle.Command{Name: "site.own", Script: "true"})
			for _, err := range []error{
				execErr, ncn.Backup(ctx, host), ncn.Restore(ctx, host), ncn.Reboot(ctx, host),
				ncn.Reboot(ctx, host, ncn.NoDrain()), ncn.Reboot(ctx, host, ncn.Spec{If: "reboot-required"}),
			} {
				require.ErrorIs(t, err, lifecycle.Precondition)
			}
			require.Empty(t, c.misrouted)
		}
	})
}

// The machine of master1 has a hostname whose first label is the name of the compromised worker.
func TestForgedAddressOfAMachineWithTheSameShortNameIsRefused(t *testing.T) {
	onRoutedCluster(t, "master1", "worker2.control.example", func(t *testing.T, c *routedCluster) {
		c.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address = "master1" })

		_, err := c.site.Host("worker2").Exec(t.Context(), lifecycle.Command{Name: "site.patch", Script: "true"})

		require.Empty(t, c.misrouted)
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}

// A machine that is no Node, such as a file server, may be in known_hosts too.
func TestForgedAddressOfAMachineOutsideKubernetesIsRefused(t *testing.T) {
	forEachNaming(t, func(t *testing.T, c *routedCluster) {
		victim, _ := c.Kubernetes().Node("worker3")
		require.NoError(t, c.Kube().DeleteNode(t.Context(), victim.Name, victim.UID))
		c.Kubernetes().ChangeNode("worker2", func(n *kube.Node) { n.Address = victim.Name })

		require.Error(t, ncn.Backup(t.Context(), c.site.Host("worker2")))
		require.Empty(t, c.misrouted)
	})
}

// Host.Exec asks the inventory again for each command.
func TestAddressThatChangesDuringARunIsCheckedAgain(t *testing.T) {
	forEachNaming(t, func(t *testing.T, c *routedCluster) {
		var execErr error
		c.site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, ncn.Func(
			func(ctx context.Context, task ncn.Task) error {
				c.impersonate("master1")
				_, execErr = task.Host.Exec(ctx, lifecycle.Command{Name: "site.patch", Script: "true"})
				return execErr
			}))}

		require.Error(t, ncn.Reboot(t.Context(), c.site.Host("worker2")))
		require.ErrorIs(t, execErr, lifecycle.Precondition)
		require.Empty(t, c.misrouted)
	})
}

func TestForgedAddressInAStaticInventoryClosesTheGate(t *testing.T) {
	forEachNaming(t, func(t *testing.T, c *routedCluster) {
		c.impersonate("master1")
		nodes, err := c.site.Inventory.Nodes(t.Context())
		require.NoError(t, err)
		c.site.Inventory = lifecycle.StaticInventory(nodes)

		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), c.site.Host("worker2")), lifecycle.Precondition)
		require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), c.site.Host("master1")))
	})
}

func TestForgedAddressDefersOnlyItsOwnNode(t *testing.T) {
	hosts := []string{"worker1", "worker2", "worker3", "master1"}
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Role: ncn.AnyRole}
	for name, run := range map[string]func(context.Context, *ncn.Site) error{
		"job": func(ctx context.Context, site *ncn.Site) error {
			return job.New(site.Journal, ncn.Kind(site)).Run(ctx, spec)
		},
		"timer": func(ctx context.Context, site *ncn.Site) error {
			timer := ncn.Timer{Site: site, Spec: spec}
			_, err := timer.Run(ctx)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEachNaming(t, func(t *testing.T, c *routedCluster) {
				boots := map[string]string{}
				for _, name := range hosts {
					boots[name] = c.Machine(name).BootID()
					rig.PutFile(t, c.Cluster, name, "/run/reboot-required", "")
				}
				c.impersonate("master1")

				require.ErrorIs(t, run(t.Context(), c.site), lifecycle.Deferred)
				for _, name := range hosts {
					require.Equal(t, name == "worker2", c.Machine(name).BootID() == boots[name], name)
				}
				require.Empty(t, c.misrouted)
			})
		})
	}
}
