package ncn_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// kubeadmNode is a node of a site without CSM, with a file, a label and a taint of its own.
type kubeadmNode struct {
	*testing.T
	w       *fakes.Cluster
	site    *ncn.Site
	m       *fakes.Machine
	name    string
	hasBMC  bool
	before  kube.Node
	system  blockdev.Device
	data    blockdev.Device
	dataFS  string // UUID
	mu      sync.Mutex
	onEvent func(lifecycle.Event)
}

const ownFile = "/root/.ssh/config"

// runOnKubeadmNodes runs the test on a worker and on a master, each with and without a BMC.
func runOnKubeadmNodes(t *testing.T, test func(*kubeadmNode)) {
	forEachKubeadmNode(t, func(t *testing.T, name string, hasBMC bool) { runOnKubeadmNode(t, name, hasBMC, test) })
}

// forEachKubeadmNode leaves half of the combinations out with -short, and not the same in each
// test.
func forEachKubeadmNode(t *testing.T, test func(t *testing.T, name string, hasBMC bool)) {
	for i, name := range []string{"worker2", "master1"} {
		for j, hasBMC := range []bool{true, false} {
			if !testing.Short() || (i+j+len(t.Name()))%2 == 0 {
				t.Run(fmt.Sprintf("%s, BMC %v", name, hasBMC), func(t *testing.T) { test(t, name, hasBMC) })
			}
		}
	}
}

func runOnKubeadmNode(t *testing.T, name string, hasBMC bool, test func(*kubeadmNode)) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, NoBMC: !hasBMC, Masters: 3, Workers: 3})
		n := &kubeadmNode{T: t, w: w, site: w.Site(), m: w.Machine(name), name: name, hasBMC: hasBMC}
		n.site.PollInterval = 30 * time.Second
		n.site.Observer = func(e lifecycle.Event) {
			n.mu.Lock()
			defer n.mu.Unlock()
			if n.onEvent != nil {
				n.onEvent(e)
			}
		}
		time.Sleep(time.Hour)
		require.NoError(t, n.m.WriteFile(ownFile, fakes.File{Mode: 0o600, Data: []byte("mine")}))
		w.Kubernetes().ChangeNode(name, func(node *kube.Node) {
			node.Labels["example.com/pool"] = "blue"
			node.Taints = append(node.Taints, kube.Taint{Key: "example.com/slow", Effect: "PreferNoSchedule"})
		})
		n.before, _ = w.Kubernetes().Node(name)
		n.system, n.data = *n.m.BlockDevice("/dev/sda"), *n.m.BlockDevice("/dev/sdb")
		n.dataFS = n.data.Children[0].UUID
		test(n)
	})
}

func (n *kubeadmNode) host() ncn.Host { return n.site.Host(n.name) }

func (n *kubeadmNode) role() lifecycle.Role { return lifecycle.Role(n.name[:len(n.name)-1]) }

func (n *kubeadmNode) spec() ncn.Spec {
	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{n.name}, Role: n.role()}
	if n.acceptRestart() != nil {
		spec.Consent = accepting(n.name, "restart")
	}
	return spec
}

// acceptRestart returns the consent that a master without a BMC needs, or nil.
func (n *kubeadmNode) acceptRestart() ncn.Option {
	if n.hasBMC || n.role() != ncn.Master {
		return nil
	}
	return ncn.Accept("restart", testReason)
}

func (n *kubeadmNode) rebuild(opts ...ncn.Option) error {
	return ncn.Rebuild(n.Context(), n.host(), append(opts, n.role(), n.acceptRestart())...)
}

// startJob runs a rebuild as the job "job".
func (n *kubeadmNode) startJob() error {
	return newJobService(n.site).Run(n.Context(), n.spec(), job.WithID("job"))
}

func (n *kubeadmNode) continueJob() error {
	jobs := newJobService(n.site)
	if err := jobs.Continue(n.Context(), "job"); err != nil {
		return err
	}
	return jobs.Drive(n.Context(), "job")
}

// afterStep calls do once, when the step has a result.
func (n *kubeadmNode) afterStep(step string, do func(lifecycle.Event)) {
	n.onEvent = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			n.onEvent = nil
			do(e)
		}
	}
}

func (n *kubeadmNode) cancelAfter(step string) {
	n.afterStep(step, func(e lifecycle.Event) {
		cancel := journal.Request{Action: journal.ActionCancel, Actor: "boss", Time: time.Now()}
		require.NoError(n, n.w.Journal().Signal(n.Context(), e.Run, cancel))
	})
}

// killAfter gives the site a driver that dies after the step, and returns the driver's context.
func (n *kubeadmNode) killAfter(step string) context.Context {
	ctx, kill := context.WithCancel(n.Context())
	driver := n.w.Journal().Process("first")
	n.site.Journal = driver
	n.afterStep(step, func(lifecycle.Event) { driver.Kill(); kill() })
	return ctx
}

// beforeInstallerBoots calls do after the run's last look at the old system.
func (n *kubeadmNode) beforeInstallerBoots(do func()) {
	n.afterStep(map[bool]string{true: "arm", false: "reboot"}[n.hasBMC], func(lifecycle.Event) { do() })
}

func (n *kubeadmNode) planSteps() (ids []string) {
	plans, err := n.site.Plan(n.Context(), n.spec())
	require.NoError(n, err)
	for _, step := range plans[0].Steps {
		ids = append(ids, step.ID)
	}
	return ids
}

// press is a person at the machine's power button.
func (n *kubeadmNode) press(action power.Action) {
	require.NoError(n, n.w.Power().Do(n.Context(), power.BMC{Name: n.name, Host: n.m.BMC()}, action))
}

// rebuildDeadNode also plays the person who restarts a node without a BMC.
func (n *kubeadmNode) rebuildDeadNode(opts ...ncn.Option) error {
	if !n.hasBMC {
		n.afterStep("arm", func(lifecycle.Event) {
			time.AfterFunc(time.Minute, func() { n.press(power.ActionOff) })
			time.AfterFunc(2*time.Minute, func() { n.press(power.ActionOn) })
		})
	}
	return n.rebuild(append(opts, ncn.Unreachable())...)
}

func (n *kubeadmNode) requireDataDiskKept() {
	n.Helper()
	hasData := func(d blockdev.Device) bool { return d.UUID == n.dataFS }
	require.True(n, slices.ContainsFunc(fakeaccess.MachineOf(n.m).ListDevices(""), hasData), "the data disk is kept")
}

func (n *kubeadmNode) requireDisarmed() {
	n.Helper()
	node, err := n.w.Node(n.Context(), n.name)
	require.NoError(n, err)
	status, err := n.site.Installer.Status(n.Context(), node)
	require.NoError(n, err)
	require.False(n, status.Next.Armed)
	override, err := n.w.Power().BootOverride(n.Context(), power.BMC{Name: n.name, Host: n.m.BMC()})
	require.NoError(n, err)
	require.Equal(n, power.DeviceNone, override.Device)
}

// requireInService requires a node with its file, labels and taints, on that installation.
func (n *kubeadmNode) requireInService(generation int) {
	n.Helper()
	require.Equal(n, generation, n.m.Generation())
	text, err := n.m.ReadFile(ownFile)
	require.NoError(n, err)
	require.Equal(n, "mine", string(text))
	node, _ := n.w.Kubernetes().Node(n.name)
	isReady, why := node.Ready()
	require.True(n, isReady, why)
	require.False(n, node.Unschedulable)
	require.Equal(n, n.before.Labels, node.Labels)
	require.ElementsMatch(n, n.before.Taints, node.Taints)
	requireMasters(n.T, n.w, "master1", "master2", "master3")
	require.Empty(n, fakeaccess.ClusterOf(n.w).JoinTokens())
	n.requireDataDiskKept()
	isMounted := func(d blockdev.Device) bool { return d.UUID == n.dataFS && d.Mount == "/srv/data" }
	require.True(
		n,
		slices.ContainsFunc(fakeaccess.MachineOf(n.m).ListDevices(""), isMounted),
		"the data disk is mounted",
	)
	n.requireDisarmed()
}

// requireOldSystem requires that the first installation runs, and that a restart keeps it.
func (n *kubeadmNode) requireOldSystem() {
	n.Helper()
	require.True(n, n.m.IsUp(), "the old system runs")
	n.requireDisarmed()
	n.m.Reboot()
	time.Sleep(time.Hour)
	require.True(n, n.m.IsUp())
	require.Equal(n, 1, n.m.Generation())
	n.requireDataDiskKept()
}

func (n *kubeadmNode) stampedImage() string {
	stamp, _ := n.m.ReadFile(ncn.StampFile)
	var order, path, version string
	_, _ = fmt.Sscan(string(stamp), &order, &path, &version)
	return path + "/" + version
}

func wwnOf(d blockdev.Device) string { return "wwn-" + d.WWN }

func TestKubeadmNodeIsReinstalled(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		var events []lifecycle.Event
		n.onEvent = func(e lifecycle.Event) { events = append(events, e) }
		require.NoError(n, n.rebuild())
		n.requireInService(2)
		require.Equal(n, "debian/12", n.stampedImage())
		text, err := json.Marshal(events)
		require.NoError(n, err)
		require.NotRegexp(n, `\b[a-z0-9]{6}\.[a-z0-9]{16}\b`, string(text), "no event has a token")

		require.NoError(n, n.rebuild(), "the new system can be rebuilt too")
		n.requireInService(3)
		require.NoError(n, ncn.Reboot(n.Context(), n.host()))
		n.requireInService(3)
	})
}

func TestKubeadmNodeRebootsWithoutAStamp(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		boot := n.m.BootID()
		require.NoError(n, ncn.Reboot(n.Context(), n.host()))
		require.NotEqual(n, boot, n.m.BootID())
		n.requireInService(1)
	})
}

func TestSwappedDisksAreFoundByTheirIDs(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.beforeInstallerBoots(func() {
			n.m.ChangeDisks(func(d []*blockdev.Device) []*blockdev.Device { return []*blockdev.Device{d[1], d[0]} })
		})
		require.NoError(n, n.rebuild())
		n.requireInService(2)
		require.Equal(n, "/", n.m.BlockDevice("/dev/sdb1").Mount)
	})
}

func TestRefusedInstallerBringsTheOldSystemBack(t *testing.T) {
	type disks = []*blockdev.Device
	for name, change := range map[string]func(disks) disks{
		"the data disk is missing": func(d disks) disks { return d[:1] },
		"the system disk has a clone": func(d disks) disks {
			clone := *d[0]
			clone.Name, clone.Children = "/dev/sdc", nil
			return append(d, &clone)
		},
		"the system disk has another ID": func(d disks) disks {
			other := *d[0]
			other.WWN, other.Serial = "0x5000000000000001", "OTHER"
			return disks{&other, d[1]}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnKubeadmNodes(t, func(n *kubeadmNode) {
				var original disks
				n.beforeInstallerBoots(func() {
					n.m.ChangeDisks(func(d disks) disks { original = slices.Clone(d); return change(d) })
				})
				require.ErrorIs(n, n.startJob(), lifecycle.Incomplete)
				require.True(n, n.m.IsUp(), "the run waits for the old system")
				node, _ := n.w.Kubernetes().Node(n.name)
				require.True(n, node.Unschedulable)
				require.Equal(n, n.before.UID, node.UID)
				n.m.ChangeDisks(func(disks) disks { return original })
				n.requireOldSystem()
				requireMasters(n.T, n.w, "master1", "master2", "master3")

				require.NoError(n, n.continueJob())
				n.requireInService(2)
			})
		})
	}
}

func TestAnotherBoardIsNotInstalled(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.afterStep("boot-script", func(lifecycle.Event) { n.m.ReplaceBoard() })
		began := time.Now()
		require.ErrorIs(n, n.startJob(), lifecycle.Incomplete)
		require.Less(n, time.Since(began), 20*time.Minute, "the wait for the old system ends when that answers")
		n.requireOldSystem()
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

func TestMissingSystemDiskNeverCostsTheDataDisk(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.beforeInstallerBoots(func() {
			n.m.ChangeDisks(func(d []*blockdev.Device) []*blockdev.Device { return d[1:] })
		})
		require.ErrorIs(n, n.rebuild(), lifecycle.Incomplete)
		time.Sleep(time.Hour)
		n.requireDataDiskKept()
		n.requireDisarmed()
	})
}

func TestDeadNodeIsRebuiltAfterABrokenInstallation(t *testing.T) {
	for _, fault := range []fakes.InstallerFault{
		fakes.InstallerHangsBeforeAsking, fakes.InstallerHangsAfterBegin, fakes.InstallerFails,
	} {
		t.Run(string(fault), func(t *testing.T) {
			runOnKubeadmNodes(t, func(n *kubeadmNode) {
				n.m.BreakInstaller(fault)
				require.Error(n, n.rebuild())
				n.requireDisarmed()
				if fault == fakes.InstallerHangsBeforeAsking && n.hasBMC {
					n.requireOldSystem()
					return
				}
				requireAsks(n, n.rebuild(), "unreachable")
				if fault == fakes.InstallerHangsBeforeAsking {
					requireAsks(n, n.rebuildDeadNode(), "disks") // no disk was erased
					require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system))))
				} else {
					require.NoError(n, n.rebuildDeadNode(), "the permit has the disks")
				}
				n.requireInService(2)
			})
		})
	}
}

func TestDisksOfAnOldPermitAreOnlyCandidates(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.m.BreakInstaller(fakes.InstallerHangsAfterBegin)
		require.ErrorIs(n, n.rebuild(), lifecycle.Timeout)
		time.Sleep(24 * time.Hour)
		var choice *ncn.ConsentError
		require.ErrorAs(n, n.rebuildDeadNode(), &choice)
		require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(choice.Disks.Candidates...)))
		n.requireInService(2)
	})
}

func TestDeadNodeNeedsNamedDisks(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		require.NoError(n, ncn.Backup(n.Context(), n.host()))
		n.press(power.ActionOff)
		time.Sleep(time.Hour)
		calls := len(n.w.Calls())
		requireAsks(n, n.rebuild(), "unreachable")
		requireAsks(n, n.rebuild(ncn.Unreachable()), "disks")
		require.Len(n, n.w.Calls(), calls)

		require.ErrorIs(n, n.rebuildDeadNode(ncn.EraseDisks("serial-NOSUCHDISK")), lifecycle.Incomplete)
		time.Sleep(time.Hour)
		require.Equal(n, 1, n.m.Generation())
		n.press(power.ActionOff)
		time.Sleep(time.Hour)

		require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks("serial-"+n.system.Serial)))
		n.requireInService(2)
	})
}

// No installer sees a boot from disk, so a silent node may have served since the consent.
func TestConsentForADeadKubeadmNodeExpires(t *testing.T) {
	for _, step := range []string{"identify", "permit", "arm", "install-request"} {
		for _, isKilled := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, killed %v", step, isKilled), func(t *testing.T) {
				runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) { n.testConsentExpires(step, isKilled) })
			})
		}
	}
}

// prepareDeadNode turns the node off after a backup, and returns the spec that rebuilds it.
func (n *kubeadmNode) prepareDeadNode() ncn.Spec {
	require.NoError(n, ncn.Backup(n.Context(), n.host()))
	n.press(power.ActionOff)
	time.Sleep(time.Hour)
	spec := n.spec()
	return spec.WithConsent(map[string]ncn.Consent{n.name: {Unreachable: true, Disks: []string{wwnOf(n.system)}}})
}

func (n *kubeadmNode) testConsentExpires(step string, isKilled bool) {
	ctx, spec := n.Context(), n.prepareDeadNode()
	if isKilled {
		ctx = n.killAfter(step)
	} else {
		n.cancelAfter(step)
	}
	require.Error(n, newJobService(n.site).Run(ctx, spec, job.WithID("job")))

	n.w.ServeBoot(nil)
	for _, action := range []power.Action{power.ActionOff, power.ActionOn} {
		n.press(action)
		time.Sleep(time.Hour)
	}
	require.True(n, n.m.IsUp())
	require.NoError(n, n.m.WriteFile(ownFile, fakes.File{Mode: 0o600, Data: []byte("newer")}))
	time.Sleep(30 * 24 * time.Hour)
	n.press(power.ActionOff)
	time.Sleep(time.Hour)

	n.site.Journal, n.site.Installer = n.w.Journal(), n.w.Netboot(n.w.Journal())
	if isKilled {
		require.ErrorIs(n, n.continueJob(), lifecycle.Incomplete)
	}
	requireAsks(n, n.continueJob(), "unreachable")
	require.Equal(n, 1, n.m.Generation())
	_, hasNode := n.w.Kubernetes().Node(n.name)
	require.True(n, hasNode)
}

func TestConsentForADeadKubeadmNodeOutlastsAKill(t *testing.T) {
	for _, step := range []string{"identify", "permit", "arm", "remove"} {
		for _, asks := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, the installer asks %v", step, asks), func(t *testing.T) {
				runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
					spec := n.prepareDeadNode()
					if !asks {
						n.site.Installer = &flagInstaller{w: n.w}
						spec = n.spec().WithConsent(accepting(n.name, "disk:unknown")).WithConsent(unreachable(n.name))
					}
					ctx := n.killAfter(step)
					require.Error(n, newJobService(n.site).Run(ctx, spec, job.WithID("job")))
					time.Sleep(time.Hour)
					n.site.Journal = n.w.Journal()
					require.NoError(n, n.continueJob())
					n.requireInService(2)
				})
			})
		}
	}
}

func TestKubeadmNodeWithNewDisksIsRebuilt(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		require.NoError(n, n.rebuild())
		n.press(power.ActionOff)
		time.Sleep(time.Hour)
		require.NoError(n, n.m.ReplaceDisks())
		requireAsks(n, n.rebuild(ncn.Unreachable()), "disks") // a spent permit names no disks
		require.NoError(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(*n.m.BlockDevice("/dev/sda")))))
		n.requireInService(3)
	})
}

func TestNamedDisksMustIncludeTheSystem(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.ErrorIs(n, n.rebuild(ncn.EraseDisks(wwnOf(n.data))), lifecycle.Precondition)
		require.ErrorIs(n, n.rebuild(ncn.EraseDisks(wwnOf(n.system), "serial-NOSUCHDISK")), lifecycle.Precondition)
		require.Empty(n, n.w.Calls())

		require.NoError(n, n.rebuild(ncn.EraseDisks(wwnOf(n.data), wwnOf(n.system)), acceptData()))
		require.False(n, disks.HasData(n.m.BlockDevice("/dev/sdb")))
		require.NotNil(n, n.m.BlockDevice("/dev/sda1"), "the new system is on the disk of the old one")
	})
}

// After a cancel, the node has its old system or a new one, and the job can be continued.
func TestKubeadmRebuildCanceledAfterEachStep(t *testing.T) {
	forEachKubeadmNode(t, func(t *testing.T, name string, hasBMC bool) {
		var steps []string
		runOnKubeadmNode(t, name, hasBMC, func(n *kubeadmNode) { steps = n.planSteps() })
		for i, step := range steps[:len(steps)-1] {
			if testing.Short() && i%3 != 0 && step != "remove" {
				continue
			}
			t.Run(step, func(t *testing.T) {
				isAdmitted := i >= slices.Index(steps, "admit")
				runOnKubeadmNode(t, name, hasBMC, func(n *kubeadmNode) { n.testCancelAfter(step, isAdmitted) })
			})
		}
	})
}

func (n *kubeadmNode) testCancelAfter(step string, isAdmitted bool) {
	n.cancelAfter(step)
	err := n.startJob()
	time.Sleep(2 * time.Hour)
	n.requireDisarmed()
	if err != nil {
		if n.m.Generation() == 1 {
			require.False(n, isAdmitted)
			require.True(n, n.m.IsUp(), "the old system runs")
		}
		require.NoError(n, n.continueJob())
	}
	n.requireInService(2)
}

func TestRebuildIsResumedDuringTheShutdown(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		ctx, kill := context.WithCancel(n.Context())
		defer kill()
		driver := n.w.Journal().Process("first")
		n.site.Journal, n.site.PollInterval = driver, time.Second
		n.w.OnCall(nil, func(fakes.Call) error {
			if !n.m.IsUp() {
				driver.Kill()
				kill()
			}
			return nil
		})
		require.Error(n, newJobService(n.site).Run(ctx, n.spec(), job.WithID("job")))
		n.w.OnCall(nil, nil)
		n.site.Journal, n.site.PollInterval = n.w.Journal(), time.Minute
		require.NoError(n, newJobService(n.site).Drive(n.Context(), "job"))
		n.requireInService(2)
	})
}

func TestDeadDriverErasesNothing(t *testing.T) {
	for _, step := range []string{"arm", "boot-script", "install-request"} {
		t.Run(step, func(t *testing.T) {
			runOnKubeadmNodes(t, func(n *kubeadmNode) {
				ctx := n.killAfter(step)
				require.Error(n, newJobService(n.site).Run(ctx, n.spec(), job.WithID("job")))
				for range 2 {
					time.Sleep(24 * time.Hour)
					n.press(power.ActionOff)
					time.Sleep(time.Minute)
					n.press(power.ActionOn)
				}
				time.Sleep(time.Hour)
				require.Equal(n, 1, n.m.Generation())
				require.True(n, n.m.IsUp(), "the first request has used the order up")

				n.site.Journal = n.w.Journal().Process("second")
				if newJobService(n.site).Drive(n.Context(), "job") != nil {
					require.Equal(n, 1, n.m.Generation())
					require.NoError(n, n.continueJob())
				}
				n.requireInService(2)
			})
		})
	}
}

func TestKubeadmUpgradeSkipsNodesThatRunTheImage(t *testing.T) {
	for _, hasBMC := range []bool{true, false} {
		runOnKubeadmNode(t, "worker2", hasBMC, func(n *kubeadmNode) {
			image := ncn.Image("debian", "13")
			require.NoError(n, n.rebuild(image))
			all := []string{"master1", "master2", "master3", "worker1", "worker2", "worker3"}
			var consent ncn.Spec
			for _, master := range all[:3] {
				if !hasBMC {
					consent = consent.WithConsent(accepting(master, "restart"))
				}
			}
			require.NoError(n, ncn.Upgrade(n.Context(), n.site, all, image, consent))
			for _, m := range n.w.Machines() {
				require.Equal(n, 2, m.Generation(), m.Name())
			}
			n.requireInService(2)

			require.NoError(n, n.rebuild())
			require.Equal(n, "debian/13", n.stampedImage(), "a rebuild keeps the node's image")
		})
	}
}

func TestKubeadmRollback(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		require.NoError(n, n.rebuild(ncn.Image("debian", "13")))
		require.ErrorIs(n, ncn.Rollback(n.Context(), n.host(), n.role(), n.acceptRestart()), lifecycle.Precondition,
			"the image of the first system is unknown")
		require.NoError(n, n.rebuild(ncn.Image("debian", "14")))
		require.NoError(n, ncn.Rollback(n.Context(), n.host(), n.role(), n.acceptRestart()))
		n.requireInService(4)
		require.Equal(n, "debian/13", n.stampedImage())
	})
}

func TestKubeadmRollbackOfAnImageThatDoesNotBoot(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.w.BreakBootImage("debian/14")
		require.NoError(n, n.rebuild())
		require.ErrorIs(n, n.rebuild(ncn.Image("debian", "14")), lifecycle.Timeout)
		require.NoError(n, ncn.Rollback(n.Context(), n.host(), n.role(), n.acceptRestart(), ncn.Unreachable()))
		n.requireInService(4)
		require.Equal(n, "debian/12", n.stampedImage())
	})
}

func TestKubeadmRebuildIsPredictedWithoutAChange(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		spec := n.spec()
		forecast, err := readForecast(n.Context(), n.site, spec)
		require.NoError(n, err)
		node := forecast.Nodes[0]
		require.NoError(n, node.Err)
		ids := func(disks ...[]ncn.Disk) (ids []string) {
			for _, d := range slices.Concat(disks...) {
				ids = append(ids, d.ID)
			}
			return ids
		}
		require.Equal(n, []string{wwnOf(n.system)}, ids(node.Erases, node.ErasesAtBoot))
		require.Equal(n, []string{wwnOf(n.data)}, ids(node.KeptDisks))
		require.False(n, node.DisksNotEnforced)
		require.Equal(n, "debian/12", node.NextImage)
		_, err = newJobService(n.site).Preview(n.Context(), spec)
		require.NoError(n, err)

		require.ErrorIs(n, n.rebuild(ncn.Image("debian", "99")), lifecycle.Precondition, "no such image")
		err = ncn.Wipe(n.Context(), n.host(), n.role())
		require.ErrorIs(n, err, lifecycle.Invalid)
		require.NotContains(n, err.Error(), "Site.Power", "a BMC would not help")
		require.Empty(n, n.w.Calls())
		require.NoError(n, ncn.CanReturn(n.Context(), n.host()))
	})
}

func TestFailedJoinIsContinuedWithoutANewInstallation(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.w.Slow(fakes.Exec.Command("kubeadm.join"), 31*time.Minute) // the token expires
		var failedAt time.Time
		n.afterStep("kubeadm-join", func(lifecycle.Event) { failedAt = time.Now() })
		require.ErrorAs(n, n.startJob(), new(*lifecycle.ExitError))
		require.Less(n, time.Since(failedAt), 5*time.Minute, "the run does not wait for a boot")
		require.Empty(n, fakeaccess.ClusterOf(n.w).JoinTokens())
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

func TestNewKubeadmNodeStaysCordonedUntilItIsProven(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		failure := errors.New("not yet")
		n.site.Checks = []ncn.Check{
			{Name: "mine", Before: ncn.Return, Run: func(context.Context, ncn.Task) error { return failure }},
		}
		require.ErrorContains(n, n.startJob(), "not yet")
		node, _ := n.w.Kubernetes().Node(n.name)
		require.True(n, node.Unschedulable)
		failure = nil
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

// flagInstaller is a user's installer that does not ask, like Foreman.
type flagInstaller struct {
	w                        *fakes.Cluster
	refusal                  error
	ignoresImage, staysArmed bool
	order                    ncn.Order // of the last Arm
}

func (i *flagInstaller) Check(context.Context, ncn.Order) error { return i.refusal }

func (i *flagInstaller) Arm(ctx context.Context, o ncn.Order) error {
	image := ncn.ImageRef{Path: "debian", Version: "12"}
	if i.order = o; o.Image != nil && !i.ignoresImage {
		image = *o.Image
	}
	return i.w.SetBuildFlag(ctx, o.Node.Name, image)
}

func (i *flagInstaller) Disarm(ctx context.Context, n lifecycle.Node) error {
	return i.w.ClearBuildFlag(ctx, n.Name)
}

func (*flagInstaller) Asks() bool { return false }

func (*flagInstaller) Admit(context.Context, ncn.Order) error { return errors.ErrUnsupported }

func (i *flagInstaller) Status(ctx context.Context, n lifecycle.Node) (ncn.InstallStatus, error) {
	next, err := i.w.BuildFlag(ctx, n.Name)
	next.Armed = next.Armed || i.staysArmed && i.order.ID != ""
	return ncn.InstallStatus{Next: next}, err
}

func (n *kubeadmNode) acceptDataDisk() ncn.Option {
	return ncn.Accept(dataDiskOf(n.m), "the installer takes the first disk")
}

func TestInstallerThatDoesNotAskNeedsConsentAndABMC(t *testing.T) {
	runOnKubeadmNodes(t, func(n *kubeadmNode) {
		n.site.Installer = &flagInstaller{w: n.w}
		if !n.hasBMC {
			require.ErrorIs(n, n.rebuild(n.acceptDataDisk()), lifecycle.Invalid)
			require.Empty(n, n.w.Calls())
			return
		}
		require.ErrorIs(n, n.rebuild(), lifecycle.Precondition)
		require.ErrorIs(n, n.rebuild(n.acceptDataDisk(), ncn.EraseDisks(wwnOf(n.system))), lifecycle.Invalid)
		require.Empty(n, n.w.Calls())
		require.NoError(n, n.rebuild(n.acceptDataDisk()))
		n.requireInService(2)

		n.m.BreakInstaller(fakes.InstallerHangsAfterBegin)
		require.ErrorIs(n, n.rebuild(n.acceptDataDisk()), lifecycle.Timeout)
		n.requireDisarmed()
		requireAsks(n, n.rebuildDeadNode(), "disk:unknown")
		require.NoError(n, n.rebuildDeadNode(ncn.Accept("disk:unknown", "it takes the first disk")))
		n.requireInService(3)
	})
}

// Such an installer writes no stamp, and forgets the image when the installation has ended.
func TestContinueDoesNotEraseANodeWhoseImageIsUnknownAgain(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpUpgrade, ncn.OpRebuild} {
		for _, failing := range []string{"restore", "check"} {
			t.Run(string(op)+", "+failing, func(t *testing.T) {
				runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
					n.site.Installer = &flagInstaller{w: n.w}
					broken := failing
					failIf := func(part string) func(context.Context, ncn.Task) error {
						return func(context.Context, ncn.Task) error {
							if broken == part {
								return lifecycle.Precondition.Errorf("broken")
							}
							return nil
						}
					}
					n.site.Checks = append(n.site.Checks, ncn.Check{Name: "burn-in", Run: failIf("check")})
					n.site.Actions = append(n.site.Actions, ncn.Action{
						Name: "finish", Phase: ncn.Restored, Applies: ncn.Always, Do: ncn.Func(failIf("restore")),
					})
					spec := n.spec()
					spec.Op = op
					spec.Image = &ncn.ImageRef{Path: "debian", Version: "13"}
					spec.Consent = accepting(n.name, dataDiskOf(n.m))
					require.Error(n, newJobService(n.site).Run(n.Context(), spec, job.WithID("job")))
					require.Error(n, n.continueJob())
					require.Equal(n, 2, n.m.Generation())

					broken = ""
					require.NoError(n, n.continueJob())
					n.requireInService(2)
				})
			})
		}
	}
}

func TestNodeDoesNotJoinWithoutItsMounts(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.w.OnCall(func(c fakes.Call) error {
			if c.Name == "ncn.mount" {
				return lifecycle.Denied.Errorf("no such device")
			}
			return nil
		}, nil)
		require.ErrorIs(n, n.startJob(), lifecycle.Denied)
		now, _ := n.w.Kubernetes().Node(n.name)
		require.Empty(n, now.BootID, "a kubelet has registered")

		n.w.OnCall(nil, nil)
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

func TestNodeWhoseInstallerWasNeverAdmittedIsNotCalledErased(t *testing.T) {
	mayBeErased := func(n *kubeadmNode) bool {
		states, err := n.site.NodeStates(n.Context(), n.name)
		require.NoError(n, err)
		return slices.ContainsFunc(states[0].Problems, func(p ncn.Problem) bool { return p.Repair == ncn.OpRebuild })
	}
	runOnKubeadmNode(t, "worker2", false, func(n *kubeadmNode) {
		n.m.BreakInstaller(fakes.InstallerHangsBeforeAsking)
		require.Error(n, n.rebuild())
		require.False(n, mayBeErased(n))

		n.m.BreakInstaller(fakes.InstallerHangsAfterBegin)
		require.Error(n, n.rebuildDeadNode(ncn.EraseDisks(wwnOf(n.system))))
		require.True(n, mayBeErased(n))

		n.m.BreakInstaller(fakes.InstallerHangsBeforeAsking)
		require.Error(n, n.rebuildDeadNode())
		require.True(n, mayBeErased(n), "the attempt before has erased the node")
	})
}
