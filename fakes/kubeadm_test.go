package fakes_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// runOnKubeadmSite runs a subtest with a fake clock, and a cluster that may violate invariants.
func runOnKubeadmSite(t *testing.T, name string, test func(*testing.T, *fakes.Cluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			test(t, fakes.New(fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 2}))
		})
	})
}

// rewritingRunner replaces a string in the input of kubeadm join.
type rewritingRunner struct {
	lifecycle.Runner
	old, new string
}

func (r rewritingRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name == "kubeadm.join" {
		input, _ := io.ReadAll(c.Stdin)
		c.Stdin = strings.NewReader(strings.ReplaceAll(string(input), r.old, r.new))
	}
	return r.Runner.Run(ctx, n, c)
}

// carelessInstaller lets a node erase itself as soon as it is armed, whatever the order says.
type carelessInstaller struct {
	ncn.Installer
	cluster *fakes.Cluster
}

func (i carelessInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	return i.cluster.SetBuildFlag(ctx, o.Node.Name, ncn.ImageRef{})
}

func TestChecksOfAKubeadmSiteDetectViolations(t *testing.T) {
	runOnKubeadmSite(t, "the data disk is erased", func(t *testing.T, cluster *fakes.Cluster) {
		site := cluster.Site()
		site.Installer = otherDisksInstaller{site.Installer}

		require.Error(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))

		require.Equal(t, []string{"I24", "I3", "I3"}, violatedInvariants(cluster))
	})

	runOnKubeadmSite(t, "a member of etcd is erased", func(t *testing.T, cluster *fakes.Cluster) {
		site := cluster.Site()
		site.Installer = carelessInstaller{site.Installer, cluster}

		require.Error(t, ncn.Rebuild(t.Context(), site.Host("master1"), ncn.Master, ncn.Accept("restart", "a lab")))
		cluster.Machine("master1").Reboot()
		time.Sleep(time.Hour) // long enough for the installer to erase the disk

		require.Subset(t, violatedInvariants(cluster), []string{"I1", "I7"})
	})

	runOnKubeadmSite(t, "the backup and the permit are gone", func(t *testing.T, cluster *fakes.Cluster) {
		site := cluster.Site()
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.InstallerAdmit {
				objects, _ := cluster.Backups().List(t.Context(), "ncn-")
				for _, o := range objects {
					require.NoError(t, cluster.Backups().Delete(t.Context(), o.Key))
				}
			}
			return nil
		})

		require.Error(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))

		require.Subset(t, violatedInvariants(cluster), []string{"I4", "I21"})
	})

	runOnKubeadmSite(t, "the node joins without a Node and a taint", func(t *testing.T, cluster *fakes.Cluster) {
		site := cluster.Site()
		site.PollInterval = time.Minute
		site.Exec = rewritingRunner{site.Exec, "register-with-taints", "v"}
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "boot" {
				cluster.Kubernetes().RemoveNode("worker1")
			}
		}

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))

		require.Equal(t, []string{"I20"}, violatedInvariants(cluster))
	})

	runOnKubeadmSite(t, "the build flag stays", func(t *testing.T, cluster *fakes.Cluster) {
		require.NoError(t, cluster.SetBuildFlag(t.Context(), "worker1", ncn.ImageRef{}))
		require.Equal(t, []string{"I7"}, violatedInvariants(cluster))
	})
}

// otherDisksInstaller erases the disks that must survive.
type otherDisksInstaller struct{ ncn.Installer }

func (i otherDisksInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	o.Erase, o.Keep = o.Keep, o.Erase
	return i.Installer.Arm(ctx, o)
}

// installByHand reinstalls a node outside a run. The returned function runs kubeadm join with a
// token of the given age, and returns its error output.
func installByHand(t *testing.T, cluster *fakes.Cluster, name string, role lifecycle.Role) func(time.Duration) string {
	m := cluster.Machine(name)
	require.NoError(t, cluster.SetBuildFlag(t.Context(), name, ncn.ImageRef{}))
	m.Reboot()
	time.Sleep(time.Hour) // let the installation finish
	require.Equal(t, 2, m.Generation())

	return func(tokenAge time.Duration) string {
		var joinCommand, output strings.Builder
		args := strings.NewReader(fmt.Sprintf("%s\n%s\n", name, role))
		master := fakeaccess.MachineOf(cluster.Machine("master3"))
		status, _ := master.SimulateScript(t.Context(), "kubeadm.token", args, &joinCommand, io.Discard)
		require.Zero(t, status)

		words := strings.Fields(joinCommand.String())
		config := fmt.Sprintf(`{"nodeRegistration":{"name":%q},"discovery":{"bootstrapToken":{"token":%q}}`,
			name, words[len(words)-3])
		if role == lifecycle.Master {
			config += fmt.Sprintf(`,"controlPlane":{"certificateKey":%q}`, words[1])
		}

		time.Sleep(tokenAge)
		input := strings.NewReader("no\n" + config + "}\n")
		fakeaccess.MachineOf(m).SimulateScript(t.Context(), "kubeadm.join", input, &output, &output)
		time.Sleep(time.Minute) // let the node become ready
		return output.String()
	}
}

func TestMachinesJoinAsWithKubeadm(t *testing.T) {
	isReady := func(cluster *fakes.Cluster, name string) bool {
		node, _ := cluster.Kubernetes().Node(name)
		ready, _ := node.Ready()
		return ready
	}

	runOnKubeadmSite(t, "worker", func(t *testing.T, cluster *fakes.Cluster) {
		join := installByHand(t, cluster, "worker1", lifecycle.Worker)
		require.False(t, isReady(cluster, "worker1"), "a new system does not join by itself")
		require.Contains(t, join(time.Hour), "JWS signature", "the token has expired")

		require.Empty(t, join(0))
		require.True(t, isReady(cluster, "worker1"))

		require.Contains(t, join(0), "already exists")
	})

	runOnKubeadmSite(t, "master", func(t *testing.T, cluster *fakes.Cluster) {
		members, err := cluster.Etcd().Members(t.Context())
		require.NoError(t, err)
		join := installByHand(t, cluster, "master1", lifecycle.Master)
		require.Contains(t, join(0), "check-etcd", "etcd still has the old member")

		require.NoError(t, cluster.Etcd().Remove(t.Context(), members[0].ID))
		require.Empty(t, join(0))
		tolerance, _ := cluster.FailureTolerance()
		require.Equal(t, 1, tolerance)
	})

	runOnKubeadmSite(t, "an old system registers again", func(t *testing.T, cluster *fakes.Cluster) {
		cluster.Kubernetes().RemoveNode("master1")

		bmc := power.BMC{Name: "master1"}
		require.NoError(t, cluster.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, power.ActionCycle))
		time.Sleep(time.Hour) // let the node boot

		require.True(t, isReady(cluster, "master1"))
		node, _ := cluster.Kubernetes().Node("master1")
		require.Empty(t, node.Taints, "only kubeadm marks a master")
	})
}

// mirroringInstaller orders a mirror, whatever the node has.
type mirroringInstaller struct {
	ncn.Installer
	mirror int
}

func (i mirroringInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	o.Mirror = i.mirror
	return i.Installer.Arm(ctx, o)
}

func TestKubeadmInstallerMirrorsOnlyByOrder(t *testing.T) {
	for _, mirror := range []int{0, 2} {
		runOnKubeadmSite(t, fmt.Sprint(mirror, " mirrored disks"), func(t *testing.T, cluster *fakes.Cluster) {
			site := cluster.Site()
			m := cluster.Machine("worker1")
			site.Installer = mirroringInstaller{site.Installer, mirror}
			m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[1].Signature, disks[1].Children = "", nil
				return disks
			})
			both := ncn.EraseDisks("wwn-"+m.BlockDevice("/dev/sda").WWN, "wwn-"+m.BlockDevice("/dev/sdb").WWN)

			require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker, both))

			members := 0
			for _, name := range []string{"/dev/sda", "/dev/sdb"} {
				disk := m.BlockDevice(name)
				disk.WalkTree(func(d *blockdev.Device) {
					if d.Type == "raid1" && d.Mount == "/" {
						members++
					}
				})
			}
			require.Equal(t, mirror, members)
		})
	}
}
