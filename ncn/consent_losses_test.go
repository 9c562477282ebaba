package ncn_test

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// putDataOnSystemDisk adds a partition with a new file system.
func putDataOnSystemDisk(m *fakes.Machine, device, mount string) {
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		others := slices.DeleteFunc(disks[0].Children, func(d *blockdev.Device) bool { return d.Name == device })
		disks[0].Children = append(others, &blockdev.Device{
			Name: device, Type: "part", Size: 200 << 30, Signature: "xfs", UUID: rand.Text(), Mount: mount,
		})
		return disks
	})
}

func (n *kubeadmNode) runAsJob(spec ncn.Spec) error {
	return newJobService(n.site).Run(n.Context(), spec, job.WithID("job"))
}

func (n *kubeadmNode) updateJob(spec ncn.Spec) error {
	jobs := newJobService(n.site)
	if err := jobs.Update(n.Context(), "job", spec); err != nil {
		return err
	}
	return jobs.Drive(n.Context(), "job")
}

func (n *kubeadmNode) followAdvice() error {
	specs := specsAdvisedFor(n, newJobService(n.site), "job", job.RemedyUpdate)
	require.NotEmpty(n, specs)
	return n.updateJob(specs[0])
}

func (n *kubeadmNode) failJobAt(step string, spec ncn.Spec) {
	n.w.OnCall(func(c fakes.Call) error {
		if c.By.Step == step {
			return lifecycle.Denied
		}
		return nil
	}, nil)
	defer n.w.OnCall(nil, nil)
	require.ErrorIs(n, n.runAsJob(spec), lifecycle.Denied)
}

func (n *kubeadmNode) writeOwnFile(text string) {
	require.NoError(n, n.m.WriteFile(ownFile, fakes.File{Mode: 0o600, Data: []byte(text)}))
}

func (n *kubeadmNode) readOwnFile() string {
	text, _ := n.m.ReadFile(ownFile)
	return string(text)
}

// serveAndDie is a repair by hand that does not last.
func (n *kubeadmNode) serveAndDie() {
	n.press(power.ActionOn)
	time.Sleep(30 * time.Minute)
	n.writeOwnFile("newer")
	n.die()
}

func TestConsentEndsWhenTheNodeHasServed(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		spec := n.prepareDeadNode()
		n.failJobAt("bmc-check", spec)
		n.serveAndDie()
		requireAsks(n, n.continueJob(), "unreachable")

		spec.Waive = ncn.Waivers{"daemonsets": "a copy of the spec renews nothing"}
		requireAsks(n, n.updateJob(spec), "unreachable")
		require.Equal(n, 1, n.m.Generation())
		require.NoError(n, n.followAdvice())
	})
	for _, name := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
		runOnNode(t, fakes.CSM16, name, func(t *testing.T, p *nodeFixture) {
			jobs, id := p.failJobAt("bmc-check", p.crashAndConsent())
			fromDisk := power.Boot{Device: power.Disk, EFI: true}
			require.NoError(t, power.SetBoot(t.Context(), p.Power(), power.BMC{Host: p.machine.BMC()}, fromDisk))
			turnOn(t, p.Cluster, name)
			p.crashNode()
			requireAsks(t, p.continueJob(jobs, id), "unreachable")
			require.Equal(t, 1, p.machine.Generation())
		})
	}
}

func TestResumedRunSparesANodeThatHasServed(t *testing.T) {
	for _, isDead := range []bool{true, false} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			spec := n.spec()
			if isDead {
				spec = n.prepareDeadNode()
			}
			ctx := n.killAfter("power-off")
			require.Error(n, newJobService(n.site).Run(ctx, spec, job.WithID("job")))
			n.serveAndDie()
			n.site.Journal = n.w.Journal()
			require.Error(n, n.continueJob())
			require.Equal(n, 1, n.m.Generation())
		})
	}
}

func TestWaiverForOneNodeErasesNoDataOfAnother(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.site.Installer = &flagInstaller{w: n.w}
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/database")
		requireAsks(n, n.runAsJob(rebuildOf("worker1", "worker2")), dataDiskOf(n.w.Machine("worker1")))
		require.Equal(n, "worker2", requireAsks(n, n.followAdvice(), "data:/srv/database").Node)
		require.Equal(n, 2, n.w.Machine("worker1").Generation())
		require.NotNil(n, n.m.BlockDevice("/dev/sda2"))
	})
}

func TestRefusalNamesAllDataAtRisk(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.site.Installer = &flagInstaller{w: n.w}
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/database")
		refusal := requireAsks(n, n.rebuild(), "data:/srv/database", dataDiskOf(n.m))
		require.ErrorContains(n, refusal, "/srv/database")
		require.Equal(n, refusal.Losses, n.forecast(n.spec()).Losses)
	})
}

func TestOneRefusalAsksAllAboutADeadNode(t *testing.T) {
	runOnKubeadmNode(t, "master1", false, func(n *kubeadmNode) {
		n.die()
		requireAsks(
			n,
			ncn.Rebuild(n.Context(), n.host(), ncn.Master),
			"unreachable",
			"disks",
			"backup",
			"board",
			"restart",
		)
	})
}

func TestOnlyAListedLossCanBeAccepted(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		require.Empty(n, n.forecast(n.spec()).Losses)
		for _, id := range []string{"data:/srv/database", "data", "mirror", "restart", "writes:/srv", "all"} {
			spec := rebuildOf("worker1", "worker2").WithConsent(accepting("worker2", id))
			require.ErrorIs(n, n.runAsJob(spec), lifecycle.Invalid, id)
		}
		require.Empty(n, n.w.Calls())
	})
}

func TestOneConfirmationAnswersManyNodes(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		spec := rebuildOf("worker1", "worker2", "worker3")
		putDataOnSystemDisk(n.w.Machine("worker1"), "/dev/sda2", "/srv/a")
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/b")
		forecast, err := readForecast(n.Context(), n.site, spec)
		require.NoError(n, err)
		putDataOnSystemDisk(n.w.Machine("worker3"), "/dev/sda2", "/srv/a")

		refusal := requireAsks(n, n.runAsJob(forecast.AcceptLosses(spec, testReason)), "data:/srv/a")
		require.Equal(n, "worker3", refusal.Node)
		n.requireInService(2)
	})
}

func TestAcceptanceEndsWhenTheLossesGrow(t *testing.T) {
	for device, mount := range map[string]string{"/dev/sda2": "/srv/scratch", "/dev/sda3": "/srv/database"} {
		for _, hosts := range [][]string{{"worker2"}, {"worker1", "worker2"}} { // during its run, and before
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/scratch")
				n.afterStep("drain", func(lifecycle.Event) { putDataOnSystemDisk(n.m, device, mount) })
				spec := rebuildOf(hosts...).WithConsent(accepting(n.name, "data:/srv/scratch"))
				requireAsks(n, n.runAsJob(spec), "data:"+mount)
				requireAsks(n, n.updateJob(spec), "data:"+mount)
				require.Equal(n, 1, n.m.Generation())
				require.NoError(n, n.followAdvice())
			})
		}
	}
}

func TestLossAcceptedForADeadNodeIsAskedAgainAfterItsRepair(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		putDataOnSystemDisk(n.m, "/dev/sda2", "/srv/database")
		spec := n.prepareDeadNode().WithConsent(
			accepting(n.name, "data:/srv/database"),
		).WithConsent(
			unreachable(n.name),
		)
		n.failJobAt("bmc-check", spec)
		n.press(power.ActionOn)
		time.Sleep(time.Hour)
		require.Len(n, requireAsks(n, n.continueJob()).Losses, 1)
		require.Equal(n, 1, n.m.Generation())
	})
}

func TestWaiverAtContinueIsForTheFailedNode(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.site.Checks = []ncn.Check{{Name: "memory", Before: ncn.Return, Run: func(context.Context, ncn.Task) error {
			return errors.New("memory errors")
		}}}
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1", "worker2", "worker3"}}
		require.Error(n, n.runAsJob(spec))
		spec.Waive = ncn.Waivers{"memory": "the sensor is broken"}
		require.Error(n, n.updateJob(spec))
		status, err := newJobService(n.site).Get(n.Context(), "job")
		require.NoError(n, err)
		require.Equal(n, job.HostDone, status.Hosts[0].State)
		require.Equal(n, job.HostFailed, status.Hosts[1].State)

		require.NoError(n, n.updateJob(spec.WithConsent(map[string]ncn.Consent{"worker3": {Waive: spec.Waive}})))
	})
}

// failCheckTwice runs a job that installs its node, and then fails a check, also when continued.
func (p *nodeFixture) failCheckTwice(spec ncn.Spec, before ncn.Moment) (id string) {
	fault := errors.New("a fan is slow")
	p.site.Checks = []ncn.Check{{
		Name: "burn-in", Before: before, Run: func(context.Context, ncn.Task) error { return fault },
	}}
	id = p.submitFailingJob(spec)
	require.Error(p.t, p.continueJob(p.newJobs(), id))
	require.Equal(p.t, 2, p.machine.Generation())
	fault = nil
	return id
}

func TestAdviceDoesNotDestroyTheNewOSDs(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		id := p.failCheckTwice(rebuildOf(p.name).WithConsent(accepting(p.name, ncn.LossOSDs)), ncn.Return)
		advised := specsAdvisedFor(t, p.newJobs(), id, job.RemedySubmit)
		p.crashNode()
		for _, spec := range append(advised, specsAdvisedFor(t, p.newJobs(), id, job.RemedySubmit)...) {
			require.Empty(t, spec.Consent[p.name].Accept)
		}
	})
}

func TestAdviceDoesNotRestoreAnOldBackupAgain(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("old")
		p.mustRunVerbs(ncn.Backup)
		old, err := p.site.FindBackup(t.Context(), p.name)
		require.NoError(t, err)
		id := p.failCheckTwice(rebuildOf(p.name).WithConsent(choosing(p.name, old)), ncn.NextNode)
		time.Sleep(24 * time.Hour)
		p.writeFileNow("new")
		for _, spec := range specsAdvisedFor(t, p.newJobs(), id, job.RemedySubmit) {
			require.NoError(t, p.newJobs().Run(t.Context(), spec))
		}
		require.Equal(t, "new", p.readFile())
	})
}

// A pod of a DaemonSet has the node's address, reads its IDs, and outlives sshd. Only a BMC shows
// that no such process is left when the node is armed.
func TestProcessOfTheOldSystemCannotPoseAsTheInstaller(t *testing.T) {
	runOnKubeadmNode(t, "master1", false, func(n *kubeadmNode) {
		requireAsks(n, ncn.Rebuild(n.Context(), n.host(), ncn.Master), "restart")
		require.Empty(n, n.w.Calls())
	})
	runOnKubeadmNode(t, "master1", true, func(n *kubeadmNode) {
		wasUp := true
		n.afterStep("arm", func(lifecycle.Event) { wasUp = n.m.IsUp() })
		require.NoError(n, n.rebuild())
		require.False(n, wasUp)
	})
}
