package ncn_test

import (
	"cmp"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const (
	goodImageID = "11111111-1111-4111-8111-111111111111"
	badImageID  = "22222222-2222-4222-8222-222222222222"
	halfAYear   = 180 * 24 * time.Hour
)

func goodImage() ncn.Option { return ncn.Image("boot-images", goodImageID) }

// nodeFixture is a node under test, in a cluster with a spare storage node.
type nodeFixture struct {
	*fakes.Cluster
	t       *testing.T
	site    *ncn.Site
	name    string
	machine *fakes.Machine
}

func runOnEachRole(t *testing.T, test func(*testing.T, *nodeFixture)) {
	runOnNodes(t, test, "ncn-w002", "ncn-m002", "ncn-s002")
}

func runOnKubeRoles(t *testing.T, test func(*testing.T, *nodeFixture)) {
	runOnNodes(t, test, "ncn-w002", "ncn-m002")
}

// runWhereDeadNodesCanBeRebuilt leaves out the storage nodes of CSM 1.2: see
// [ncn.ErrBootRisksOSDs].
func runWhereDeadNodesCanBeRebuilt(t *testing.T, test func(*testing.T, *nodeFixture)) {
	runOnKubeRoles(t, test)
	t.Run("1.6/ncn-s002", func(t *testing.T) { runOnNode(t, fakes.CSM16, "ncn-s002", test) })
}

func runOnNodes(t *testing.T, test func(*testing.T, *nodeFixture), names ...string) {
	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM16} {
		for _, name := range names {
			t.Run(string(release)+"/"+name, func(t *testing.T) { runOnNode(t, release, name, test) })
		}
	}
}

func runOnNode(t *testing.T, release fakes.Release, name string, test func(*testing.T, *nodeFixture)) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 4})
		test(t, &nodeFixture{w, t, w.Site(), name, w.Machine(name)})
	})
}

func (p *nodeFixture) isStorage() bool { return roleByName(p.name) == ncn.Storage }

// withOtherJournal returns the node as a program with another journal sees it.
func (p *nodeFixture) withOtherJournal() *nodeFixture {
	other := *p
	other.site = p.Site()
	other.site.Journal = journal.NewMemory()
	p.SetStoresForChecks(other.site.Journal, nil)
	return &other
}

func (p *nodeFixture) runVerb(v verb, opts ...ncn.Option) error {
	time.Sleep(time.Minute)
	return v(p.t.Context(), p.site.Host(p.name), append(opts, roleByName(p.name))...)
}

func (p *nodeFixture) mustRunVerbs(verbs ...verb) {
	p.t.Helper()
	for _, v := range verbs {
		require.NoError(p.t, p.runVerb(v))
	}
}

func (p *nodeFixture) cancelRebuildAfter(step string, opts ...ncn.Option) {
	_, err := cancelVerbAfter(p.t, p.Cluster, step, ncn.OpRebuild, p.site.Host(p.name),
		append(opts, roleByName(p.name))...)
	require.Error(p.t, err)
}

// reinstallWithoutRestore erases and boots the node with the separate verbs, and does not restore
// it.
func (p *nodeFixture) reinstallWithoutRestore() {
	p.t.Helper()
	if !p.isStorage() {
		p.mustRunVerbs(ncn.PreRebuild, ncn.Backup, ncn.Drain, ncn.PrepareEtcd)
	}
	p.mustRunVerbs(ncn.Wipe, ncn.Reboot)
}

func (p *nodeFixture) crashNode() {
	cutPower(p.Cluster, p.name)
	time.Sleep(time.Hour)
}

func (p *nodeFixture) replaceDisks() {
	p.crashNode()
	require.NoError(p.t, p.machine.ReplaceDisks())
}

// backedUpPath returns a file that the node's backups include.
func (p *nodeFixture) backedUpPath() string {
	return map[lifecycle.Role]string{
		ncn.Worker: "/root/.ssh/id_rsa", ncn.Master: "/root/.config/sat/sat.toml",
		ncn.Storage: "/etc/ceph/ceph.client.admin.keyring",
	}[roleByName(p.name)]
}

func (p *nodeFixture) writeFile(text string) {
	require.NoError(p.t, p.machine.PutFile(p.backedUpPath(), fakes.File{Mode: 0o600, Data: []byte(text)}))
}

func (p *nodeFixture) readFile() string {
	text, _ := p.machine.ReadFile(p.backedUpPath())
	return string(text)
}

func (p *nodeFixture) runningImage() string {
	states, err := p.site.NodeStates(p.t.Context(), p.name)
	require.NoError(p.t, err)
	return states[0].RunningImage
}

func (p *nodeFixture) requireInService(text string) {
	p.t.Helper()
	require.Equal(p.t, text, p.readFile())
	require.NoError(p.t, ncn.IsBack(p.t.Context(), p.site.Host(p.name)))
	require.Empty(p.t, repairsOf(p.t, p.site, p.name))
	require.False(p.t, !p.isStorage() && isCordoned(p.Cluster, p.name))
	masters, storage := p.FailureTolerance()
	require.Equal(p.t, []int{1, 1}, []int{masters, storage})
	require.Empty(p.t, p.Check())
}

// requireRefused returns the error of a verb that must change nothing.
func (p *nodeFixture) requireRefused(v verb, opts ...ncn.Option) error {
	p.t.Helper()
	calls := len(p.Calls())
	err := p.runVerb(v, opts...)
	require.Equal(p.t, lifecycle.StateRefused, lifecycle.StateOf(err), "%v", err)
	require.Len(p.t, p.Calls(), calls)
	return err
}

func (p *nodeFixture) requireBackupChoice(v verb, opts ...ncn.Option) []string {
	p.t.Helper()
	var choice *ncn.ConsentError
	require.ErrorAs(p.t, p.requireRefused(v, opts...), &choice)
	return choice.Backup.Candidates
}

// readBackedUpFiles returns the contents of the node's file in all backups.
func (p *nodeFixture) readBackedUpFiles() (texts []string) {
	all, err := backup.List(p.t.Context(), p.Backups(), p.name)
	require.NoError(p.t, err)
	for _, b := range all {
		dir := p.t.TempDir()
		_, err := backup.Extract(p.t.Context(), p.Backups(), b.Prefix, dir, p.site.BackupOptionsOf(lifecycle.Node{})...)
		require.NoError(p.t, err)
		text, _ := os.ReadFile(dir + p.backedUpPath())
		texts = append(texts, string(text))
	}
	return texts
}

func TestRebuildOfADeadNode(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		require.NoError(t, p.runVerb(ncn.Rebuild, goodImage()))
		p.replaceDisks()
		p.machine.ReplaceBoard()
		requireAsks(t, p.requireRefused(ncn.Rebuild), "unreachable")
		opts := []ncn.Option{ncn.Unreachable()}
		if p.isStorage() { // only an armed boot partitions blank disks
			before := listOSDs(p.Cluster)
			require.Error(t, p.runVerb(ncn.Rebuild, opts...))
			require.Equal(t, before, listOSDs(p.Cluster))
			require.Empty(t, p.Check())
			opts = append(opts, destroyOSDs())
		}
		plan, err := p.site.Host(p.name).Plan(t.Context(), ncn.OpRebuild, append(opts, ncn.AnyRole)...)
		require.NoError(t, err)
		_, err = engine.DryRun(t.Context(), plan)
		require.NoError(t, err)
		require.NoError(t, p.site.Run(t.Context(), plan))
		p.requireInService("mine")
	})
}

func TestDeadFirstMasterIsReplaced(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.NotEqual(t, p.name, firstMaster(t, p.Cluster))
		p.requireInService("mine")
	}, "ncn-m001")
}

func TestDeadNodeIsArmedOnlyWhileItIsOff(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.OnCall(func(c fakes.Call) error {
			if c.By.Step == "arm" && c.Writes {
				require.False(t, p.machine.IsUp())
			}
			if c.Op == fakes.Exec && c.Host == p.name && p.machine.Generation() == 1 { // only sshd is dead
				return lifecycle.Unavailable
			}
			return nil
		}, nil)
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.Empty(t, p.Check())
	})
}

func TestDeadNodeWithoutABackup(t *testing.T) {
	runWhereDeadNodesCanBeRebuilt(t, func(t *testing.T, p *nodeFixture) {
		p.crashNode()
		require.Equal(t, []string{ncn.NoFiles}, p.requireBackupChoice(ncn.Rebuild, ncn.Unreachable()))
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(ncn.NoFiles)))
		p.requireInService("")
	})
}

// I2: with a wrong BMC address, the rebuild of a dead node would cut the power of a healthy one.
func TestDeadNodeWithTheBMCOfAnotherNode(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		nodes, err := p.Nodes(t.Context())
		require.NoError(t, err)
		dead := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Name == p.name })
		other := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Name == "ncn-w003" })
		nodes[dead].BMC, nodes[other].BMC = nodes[other].BMC, nodes[dead].BMC
		p.site.Inventory = lifecycle.StaticInventory(nodes)
		require.ErrorContains(t, p.requireRefused(ncn.Rebuild, ncn.Unreachable()), "ncn-w003")
		p.Fail(fakes.Exec.On("ncn-w003").Times(1000), lifecycle.Denied)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.Unreachable()), lifecycle.Precondition)
		p.site.Power = withoutUUID{p.site.Power}
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.Unreachable()), lifecycle.Precondition)
	}, "ncn-w002")
}

func TestNodeThatAnswersAgainIsNotErasedUnsaved(t *testing.T) {
	runWhereDeadNodesCanBeRebuilt(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		run := stopVerbAfter(t, "backup", ncn.Rebuild, p.site.Host(p.name), roleByName(p.name), ncn.Unreachable())
		turnOn(t, p.Cluster, p.name)
		time.Sleep(time.Hour)
		p.writeFile("newer")
		require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Incomplete)
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		p.requireInService("newer")
	})
}

func TestBackToTheOldImageWhenTheNewOneDoesNotComeUp(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		require.ErrorIs(t, p.requireRefused(ncn.Rollback), lifecycle.Precondition, "it has had one image only")
		require.NoError(t, p.runVerb(ncn.Rebuild, goodImage()))
		p.BreakBootImage("boot-images/" + badImageID)
		began := time.Now()
		require.ErrorIs(t, p.runVerb(ncn.Rebuild, ncn.Image("boot-images", badImageID)), lifecycle.Timeout)
		require.Less(t, time.Since(began), 45*time.Minute, "the clean-up does not wait for the boot again")

		p = p.withOtherJournal()
		require.NoError(t, p.runVerb(ncn.Rollback, ncn.Unreachable()))
		p.requireInService("mine")
		require.Contains(t, p.runningImage(), goodImageID)
		require.ErrorIs(t, p.requireRefused(ncn.Rollback), lifecycle.Precondition,
			"it does not return to the bad image")
	})
}

func TestRollbackOfANodeInService(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		first := p.runningImage()
		require.NoError(t, p.runVerb(ncn.Rebuild, goodImage()))
		p.site.Retention = &backup.RetentionPolicy{KeepLast: 1}
		p.mustRunVerbs(ncn.Backup, ncn.Rebuild)
		p.writeFile("newer")
		p.mustRunVerbs(ncn.Rollback)
		p.requireInService("newer")
		require.Equal(t, first, p.runningImage())
	})
}

func TestRebuildAfterACancelThatLeftTheNodeOff(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		_, err := p.Kube().PatchNode(t.Context(), p.name, kube.NodePatch{Labels: map[string]*string{"rack": new("7")}})
		require.NoError(t, err)
		p.cancelRebuildAfter("remove")
		require.NoError(t, p.withOtherJournal().runVerb(ncn.Rebuild, ncn.Unreachable()))
		p.requireInService("mine")
		require.Equal(t, "7", kubeNode(t, p.Kubernetes(), p.name).Labels["rack"])

		_, err = p.Kube().PatchNode(t.Context(), p.name, kube.NodePatch{Labels: map[string]*string{"rack": nil}})
		require.NoError(t, err)
		p.mustRunVerbs(ncn.Rebuild)
		require.NotContains(t, kubeNode(t, p.Kubernetes(), p.name).Labels, "rack", "a removed label stays away")
	})
}

// Restore is left out, because the files come from elsewhere. The node then serves for half a year.
func TestRebuildOfANodeInServiceKeepsItsFiles(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("january")
		p.reinstallWithoutRestore()
		p.writeFile("january")
		p.mustRunVerbs(ncn.PostRebuild, ncn.PostRebuildKube, ncn.Validate)
		time.Sleep(halfAYear)
		p.writeFile("july")
		candidates := p.requireBackupChoice(ncn.Rebuild)
		require.Equal(t, ncn.CurrentFiles, candidates[0])
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		p.requireInService("july")

		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.FromBackup(candidates[1])))
		p.requireInService("january")
		require.Equal(t, "july", p.readBackedUpFiles()[0])
	})
}

func TestRestoreRightAfterBackupChangesNothing(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("january")
		p.reinstallWithoutRestore()
		p.mustRunVerbs(ncn.PostRebuild, ncn.PostRebuildKube, ncn.Validate)
		time.Sleep(halfAYear)
		p.writeFile("july")
		p.mustRunVerbs(ncn.Backup)
		p.requireBackupChoice(ncn.Restore)
		require.NoError(t, p.runVerb(ncn.Restore, ncn.FromBackup(ncn.CurrentFiles)))
		p.mustRunVerbs(ncn.Rebuild)
		p.requireInService("july")
	})
}

// I18.
func TestRestoreSavesTheFilesThatItReplaces(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("january")
		p.mustRunVerbs(ncn.Backup)
		for _, text := range []string{"june", "july"} {
			p.writeFile(text)
			p.mustRunVerbs(ncn.Restore)
			require.Equal(t, "january", p.readFile())
		}
		require.Equal(t, []string{"july", "june", "january"}, p.readBackedUpFiles())
	})
}

func TestRestoreFromAnotherMachineCounts(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("january")
		p.reinstallWithoutRestore()
		p.withOtherJournal().mustRunVerbs(ncn.Restore, ncn.PostRebuild)
		time.Sleep(halfAYear)
		p.writeFile("july")
		p.mustRunVerbs(ncn.Rebuild)
		require.Equal(t, "july", p.readFile())
	})
}

func TestRebuildFinishedFromAnotherMachine(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.cancelRebuildAfter("boot")
		p.withOtherJournal().mustRunVerbs(ncn.Rebuild)
		p.requireInService("mine")
	})
}

func TestRebuildWithAnotherJournal(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.Fail(fakes.Exec.Command("ncn.restore"), lifecycle.Denied)
		require.Error(t, p.runVerb(ncn.Rebuild))
		p.withOtherJournal().mustRunVerbs(ncn.Rebuild)
		p.requireInService("mine")
	})
}

// The reboot installs the node on its blank disks, and nobody learns the new host key.
func TestRebuildAfterNewDisksUsesTheBackup(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.mustRunVerbs(ncn.Backup)
		p.replaceDisks()
		require.Error(t, p.runVerb(ncn.Reboot))
		requireAsks(t, p.requireRefused(ncn.Rebuild), "unreachable")
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		p.requireInService("mine")
	})
}

func TestWipeErasesNothingThatHasNoBackup(t *testing.T) {
	for _, editsAfterWipe := range []bool{false, true} {
		runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("january")
			p.mustRunVerbs(ncn.Backup)
			time.Sleep(halfAYear)
			p.writeFile("july")
			if p.mustRunVerbs(ncn.Drain, ncn.PrepareEtcd, ncn.Wipe); editsAfterWipe {
				p.writeFile("august")
			}
			want := p.readFile()
			p.mustRunVerbs(ncn.Reboot, ncn.Restore)
			require.Equal(t, want, p.readFile())
		})
	}
}

func TestResumeAfterAnEditErasesNothing(t *testing.T) {
	for _, step := range []string{"backup", "wipe"} {
		runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
			run := stopVerbAfter(t, step, ncn.Rebuild, p.site.Host(p.name), roleByName(p.name))
			p.writeFile("today")
			require.ErrorIs(t, p.site.Resume(t.Context(), run), lifecycle.Incomplete)
			p.mustRunVerbs(ncn.Rebuild)
			p.requireInService("today")
		})
	}
}

func TestStorageNodeCanBeRebuiltAfterAWipeWithoutItsBoot(t *testing.T) {
	for _, image := range []ncn.Option{goodImage(), nil} {
		runOnNodes(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("mine")
			p.cancelRebuildAfter("wipe", image)
			require.ErrorIs(t, p.requireRefused(ncn.Restore), lifecycle.Precondition)
			require.NoError(t, p.runVerb(ncn.Rebuild, image))
			p.requireInService("mine")
		}, "ncn-s002")
	}
}

// The node is off, so it cannot register in Kubernetes, and nothing is worth waiting for.
func TestRefusedPowerOnEndsTheRunSoon(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.Fail(fakes.PowerSet.On(p.name).After(1), lifecycle.Denied)
		require.ErrorIs(t, p.runVerb(ncn.Rebuild), lifecycle.Denied)
		calls := slices.DeleteFunc(p.Calls(), func(c fakes.Call) bool { return c.Op != fakes.PowerSet })
		require.Less(t, time.Since(calls[len(calls)-1].Time), 5*time.Minute)
	})
}

// The first cancel ends the wait for the boot, and the second one the waits of the clean-up.
func TestCancelEndsTheWaitsForABoot(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.BreakBootImage("boot-images/" + badImageID)
		var booting time.Time
		p.site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && (e.Step == "boot" || e.Step == "final-host-key") {
				booting = cmp.Or(booting, time.Now())
				require.NoError(t, p.Journal().Signal(t.Context(), e.Run,
					journal.Request{Action: journal.ActionCancel}))
			}
		}
		require.ErrorIs(t, p.runVerb(ncn.Rebuild, ncn.Image("boot-images", badImageID)), lifecycle.Canceled)
		require.Less(t, time.Since(booting), time.Minute)
	})
}

// failJobAt runs a job that must fail at a step, and ends the fault.
func (p *nodeFixture) failJobAt(step string, spec ncn.Spec) (*job.Service, string) {
	p.OnCall(func(c fakes.Call) error {
		if c.By.Step == step {
			return lifecycle.Denied
		}
		return nil
	}, nil)
	defer p.OnCall(nil, nil)
	jobs := newJobService(p.site)
	spec.Hosts, spec.Role = []string{p.name}, ncn.AnyRole
	id, err := jobs.Submit(p.t.Context(), spec)
	require.NoError(p.t, err)
	require.Error(p.t, jobs.Drive(p.t.Context(), id))
	return jobs, id
}

func (p *nodeFixture) continueJob(jobs *job.Service, id string) error {
	require.NoError(p.t, jobs.Continue(p.t.Context(), id))
	return jobs.Drive(p.t.Context(), id)
}

// The node serves for another week, until the next maintenance window.
func TestRetryMakesANewBackup(t *testing.T) {
	for _, step := range []string{"drain", "bmc-recheck"} {
		runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("last week")
			jobs, id := p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild})
			time.Sleep(7 * 24 * time.Hour)
			p.writeFile("today")
			require.NoError(t, p.continueJob(jobs, id))
			p.requireInService("today")
		})
	}
}

func TestRetryAfterAFaultOfTheBMC(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		require.NoError(t, p.continueJob(p.failJobAt("power-off", ncn.Spec{Op: ncn.OpRebuild})))
		p.requireInService("mine")
	})
}

// The failed run has disarmed the node, and may have left it off.
func TestRetryAfterTheBMCWasRepaired(t *testing.T) {
	for _, step := range []string{"boot-device", "power-on"} {
		runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("mine")
			require.NoError(t, p.continueJob(p.failJobAt(step, ncn.Spec{Op: ncn.OpRebuild})))
			p.requireInService("mine")
		})
	}
}

func TestContinueDoesNotEraseAnInstalledNodeAgain(t *testing.T) {
	for _, step := range []string{"restore", "wait-healthy"} {
		runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("mine")
			spec := ncn.Spec{Op: ncn.OpRebuild}
			if p.isStorage() {
				spec.Consent = accepting(p.name, ncn.LossOSDs)
			}
			require.NoError(t, p.continueJob(p.failJobAt(step, spec)))
			p.requireInService("mine")
			require.Equal(t, 2, p.machine.Generation())
		})
	}
}

// The job's consent does not cover files that the node may have got since its restore.
func TestContinueAsksBeforeItErasesARestoredNodeUnseen(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		jobs, id := p.failJobAt("wait-healthy", ncn.Spec{Op: ncn.OpRebuild})
		p.writeFile("newer")
		p.crashNode()
		require.Error(t, p.continueJob(jobs, id))
		require.Equal(t, "newer", p.readFile())
	})
}

// A crash after the new image was set starts the old system with the new kernel command line.
func TestUpgradeReinstallsANodeThatHasOnlyBootedTheNewImage(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Rebuild)
		require.NoError(t, p.runVerb(ncn.SetBootParameters, goodImage()))
		p.crashNode()
		require.NoError(t, power.SetBoot(t.Context(), p.Power(), bmcOfNode(p.Cluster, p.name),
			power.Boot{Device: power.PXE, EFI: true}))
		turnOn(t, p.Cluster, p.name)
		time.Sleep(time.Hour)
		require.Contains(t, p.runningImage(), goodImageID)
		require.NoError(t, ncn.Upgrade(t.Context(), p.site, []string{p.name}, goodImage()))
		require.Equal(t, 3, p.machine.Generation())
	}, "ncn-w002")
}

// The job has erased nothing, so its consent does not cover a node that it cannot back up now.
func TestContinueAsksBeforeItErasesALiveNodeUnseen(t *testing.T) {
	for _, fault := range []lifecycle.Kind{lifecycle.Denied, lifecycle.Unavailable} {
		runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
			p.Fail(fakes.Exec.Command("ncn.wipe-start"), lifecycle.Invalid)
			jobs, id := p.failJobAt("no step", ncn.Spec{Op: ncn.OpRebuild})
			time.Sleep(time.Hour)
			p.Fail(fakes.Exec.On(p.name).Times(1000), fault)
			require.Error(t, p.continueJob(jobs, id))
			require.Equal(t, 1, p.machine.Generation())
			var refusal *ncn.ConsentError
			require.ErrorAs(t, p.requireRefused(ncn.Rebuild), &refusal)
			require.True(t, refusal.Unreachable.Alive)
		})
	}
}

func TestContinueAcceptsADeadNodeThatAnotherJobHasRebuilt(t *testing.T) {
	runWhereDeadNodesCanBeRebuilt(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		jobs, id := p.failJobAt("boot-device", ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)})
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.NoError(t, p.continueJob(jobs, id))
		require.Equal(t, 2, p.machine.Generation())
	})
}
