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

func runOnKubeadmSite(t *testing.T, name string, test func(*testing.T, *fakes.Cluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			test(t, fakes.New(fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: 2}))
		})
	})
}

func violatedInvariants(w *fakes.Cluster) (ids []string) {
	for _, v := range w.Check() {
		ids = append(ids, v.Invariant)
	}
	return ids
}

// rewritingRunner changes the input of commands.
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
	w *fakes.Cluster
}

func (i carelessInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	return i.w.SetBuildFlag(ctx, o.Node.Name, ncn.ImageRef{})
}

func TestChecksOfAKubeadmSiteNoticeBreaches(t *testing.T) {
	runOnKubeadmSite(t, "the data disk is erased", func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		site.Installer = otherDisksInstaller{site.Installer}
		require.Error(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))
		require.Equal(t, []string{"I24", "I3", "I3"}, violatedInvariants(w))
	})
	runOnKubeadmSite(t, "a member of etcd is erased", func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		site.Installer = carelessInstaller{site.Installer, w}
		require.Error(t, ncn.Rebuild(t.Context(), site.Host("master1"), ncn.Master, ncn.Accept("restart", "a lab")))
		w.Machine("master1").Reboot()
		time.Sleep(time.Hour)
		require.Subset(t, violatedInvariants(w), []string{"I1", "I7"})
	})
	runOnKubeadmSite(t, "the backup and the permit are gone", func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		w.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.InstallerAdmit {
				objects, _ := w.Backups().List(t.Context(), "ncn-")
				for _, o := range objects {
					require.NoError(t, w.Backups().Delete(t.Context(), o.Key))
				}
			}
			return nil
		})
		require.Error(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))
		require.Subset(t, violatedInvariants(w), []string{"I4", "I21"})
	})
	runOnKubeadmSite(t, "the node joins without a Node and a taint", func(t *testing.T, w *fakes.Cluster) {
		site := w.Site()
		site.PollInterval = time.Minute
		site.Exec = rewritingRunner{site.Exec, "register-with-taints", "v"}
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "boot" {
				w.Kubernetes().RemoveNode("worker1")
			}
		}
		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))
		require.Equal(t, []string{"I20"}, violatedInvariants(w))
	})
	runOnKubeadmSite(t, "the build flag stays", func(t *testing.T, w *fakes.Cluster) {
		require.NoError(t, w.SetBuildFlag(t.Context(), "worker1", ncn.ImageRef{}))
		require.Equal(t, []string{"I7"}, violatedInvariants(w))
	})
}

// otherDisksInstaller erases the disks that must survive.
type otherDisksInstaller struct{ ncn.Installer }

func (i otherDisksInstaller) Arm(ctx context.Context, o ncn.InstallOrder) error {
	o.Erase, o.Keep = o.Keep, o.Erase
	return i.Installer.Arm(ctx, o)
}

// installByHand gives a node a new system, and returns a function that makes a token, waits, and
// returns the output of kubeadm join.
func installByHand(t *testing.T, w *fakes.Cluster, name string, role lifecycle.Role) func(time.Duration) string {
	m := w.Machine(name)
	require.NoError(t, w.SetBuildFlag(t.Context(), name, ncn.ImageRef{}))
	m.Reboot()
	time.Sleep(time.Hour)
	require.Equal(t, 2, m.Generation())
	return func(after time.Duration) string {
		var invitation, output strings.Builder
		args := strings.NewReader(fmt.Sprintf("%s\n%s\n", name, role))
		other := w.Machine("master3")
		require.Zero(
			t,
			fakeaccess.MachineOf(other).RunKubeadmScript(t.Context(), "kubeadm.token", args, &invitation, io.Discard),
		)
		words := strings.Fields(invitation.String())
		config := fmt.Sprintf(`{"nodeRegistration":{"name":%q},"discovery":{"bootstrapToken":{"token":%q}}`,
			name, words[len(words)-3])
		if role == lifecycle.Master {
			config += fmt.Sprintf(`,"controlPlane":{"certificateKey":%q}`, words[1])
		}
		time.Sleep(after)
		fakeaccess.MachineOf(
			m,
		).RunKubeadmScript(
			t.Context(),
			"kubeadm.join",
			strings.NewReader("no\n"+config+"}\n"),
			&output,
			&output,
		)
		time.Sleep(time.Minute)
		return output.String()
	}
}

func TestMachinesJoinAsWithKubeadm(t *testing.T) {
	isReady := func(w *fakes.Cluster, name string) bool {
		node, _ := w.Kubernetes().Node(name)
		ready, _ := node.Ready()
		return ready
	}
	runOnKubeadmSite(t, "worker", func(t *testing.T, w *fakes.Cluster) {
		join := installByHand(t, w, "worker1", lifecycle.Worker)
		require.False(t, isReady(w, "worker1"), "a new system does not join by itself")
		require.Contains(t, join(time.Hour), "JWS signature")
		require.Empty(t, join(0))
		require.True(t, isReady(w, "worker1"))
		require.Contains(t, join(0), "already exists")
	})
	runOnKubeadmSite(t, "master", func(t *testing.T, w *fakes.Cluster) {
		members, err := w.Etcd().Members(t.Context())
		require.NoError(t, err)
		join := installByHand(t, w, "master1", lifecycle.Master)
		require.Contains(t, join(0), "check-etcd")
		require.NoError(t, w.Etcd().Remove(t.Context(), members[0].ID))
		require.Empty(t, join(0))
		tolerance, _ := w.FailureTolerance()
		require.Equal(t, 1, tolerance)
	})
	runOnKubeadmSite(t, "an old system registers again", func(t *testing.T, w *fakes.Cluster) {
		w.Kubernetes().RemoveNode("master1")
		require.NoError(t, w.Power().Do(fakes.AllowUnsafe(t.Context()), power.BMC{Name: "master1"}, power.ActionCycle))
		time.Sleep(time.Hour)
		require.True(t, isReady(w, "master1"))
		node, _ := w.Kubernetes().Node("master1")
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
		runOnKubeadmSite(t, fmt.Sprint(mirror), func(t *testing.T, w *fakes.Cluster) {
			site, m := w.Site(), w.Machine("worker1")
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
