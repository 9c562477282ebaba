package ncn_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const aMonth = 30 * 24 * time.Hour

func (p *nodeFixture) newJobs() *job.Service { return job.New(p.site.Journal, ncn.Kind(p.site)) }

func rebuildOf(hosts ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.AnyRole}
}

func (p *nodeFixture) submit(spec ncn.Spec) string {
	p.t.Helper()
	id, err := p.newJobs().Submit(p.t.Context(), spec)
	require.NoError(p.t, err)
	return id
}

// submitFailingJob returns a job that has ended with an error.
func (p *nodeFixture) submitFailingJob(spec ncn.Spec) string {
	p.t.Helper()
	id := p.submit(spec)
	require.Error(p.t, p.newJobs().Drive(p.t.Context(), id))
	return id
}

// failStep makes every call of a step fail, until the returned function is called.
func (p *nodeFixture) failStep(id string) (heal func()) {
	p.OnCall(func(c fakes.Call) error {
		if c.By.Step == id {
			return lifecycle.Denied.Errorf("injected")
		}
		return nil
	}, nil)
	return func() { p.OnCall(nil, nil) }
}

// killJobAfter returns an open job whose driver has died after the step.
func (p *nodeFixture) killJobAfter(step string, spec ncn.Spec) string {
	p.t.Helper()
	id := p.submit(spec)
	p.driveAndKillAfter(step, id)
	return id
}

// followUpdateAdvice gives a job the first decision that its advice offers, and drives the job.
func (p *nodeFixture) followUpdateAdvice(id string) error {
	p.t.Helper()
	ctx, jobs := p.t.Context(), p.newJobs()
	status, err := jobs.Get(ctx, id, job.WithSteps)
	require.NoError(p.t, err)
	at := slices.IndexFunc(status.Advice, func(a job.Advice) bool { return a.Remedy == job.RemedyUpdate })
	require.GreaterOrEqual(p.t, at, 0, "%+v", status.Advice)
	spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: status.Advice[at].Kind, Spec: withReasons(status.Advice[at])})
	require.NoError(p.t, err)
	require.NoError(p.t, jobs.Update(ctx, id, spec))
	return jobs.Drive(ctx, id)
}

// writeFileNow writes the node's file as a person does: at a time of its own.
func (p *nodeFixture) writeFileNow(text string) {
	time.Sleep(time.Minute)
	p.RunDueTimers()
	file := fakes.File{Mode: 0o600, Data: []byte(text), ModTime: time.Now()}
	require.NoError(p.t, p.machine.PutFile(p.backedUpPath(), file))
	time.Sleep(time.Minute)
}

// installByHand arms and boots a node without this package, and accepts its new host key.
func installByHand(t *testing.T, w *fakes.Cluster, node string) {
	ctx, m := t.Context(), w.Machine(node)
	armByHand(t, w, node)
	turnOff(t, w, node)
	require.NoError(t, power.SetBoot(ctx, w.Power(), bmcOfNode(w, node), power.Boot{Device: power.PXE, EFI: true}))
	turnOn(t, w, node)
	w.RunDueTimers()
	require.NoError(t, bss.DisarmDiskWipe(ctx, w.BSS(), m.XName()))
	keeper := w.Exec()
	require.NoError(t, keeper.KeepHostKeys(ctx, lifecycle.Node{Name: node}, []string{m.PublicHostKey()}))
}

// timeOutAtBoot returns a job that has stopped waiting for the node's new system, a month ago.
func (p *nodeFixture) timeOutAtBoot() string {
	p.writeFileNow("mine")
	spec := rebuildOf(p.name)
	spec.BootTimeoutSeconds = 100
	id := p.submitFailingJob(spec)
	time.Sleep(aMonth)
	p.RunDueTimers()
	require.True(p.t, p.machine.IsUp())
	require.Equal(p.t, 2, p.machine.Generation())
	return id
}

func TestContinueFinishesANodeThatCameUpLate(t *testing.T) {
	runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
		require.NoError(t, p.continueJob(p.newJobs(), p.timeOutAtBoot()))
		require.Equal(t, 2, p.machine.Generation())
		require.Equal(t, "mine", p.readFile())
		require.Empty(t, repairsOf(t, p.site, p.name))
	})
}

func TestContinueDoesNotEraseAServingNodeWithoutABackup(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		id := p.timeOutAtBoot()
		p.writeFileNow("written while the node served")

		var choice *ncn.ConsentError
		require.ErrorAs(t, p.continueJob(p.newJobs(), id), &choice)
		require.Equal(t, ncn.CurrentFiles, choice.Backup.Candidates[0])
		require.NoError(t, p.followUpdateAdvice(id))
		require.Equal(t, 2, p.machine.Generation())
		require.Equal(t, "written while the node served", p.readFile())
	})
}

// Nobody has seen the new installation, and now it is off.
func TestContinueAsksBeforeItErasesAnInstallationThatNobodyHasSeen(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		id := p.timeOutAtBoot()
		p.writeFileNow("written while the node served")
		p.crashNode()

		requireAsks(t, p.continueJob(p.newJobs(), id), "unreachable")
		require.Equal(t, 2, p.machine.Generation())
	})
}

func TestLateHostKeyNeedsTheSitesSource(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		id := p.timeOutAtBoot()
		p.site.HostKeys = ncn.HostKeyCA
		requireNoWritesBy(p, func() { require.ErrorIs(t, p.continueJob(p.newJobs(), id), lifecycle.Denied) })
	})
}

func (p *nodeFixture) wipeWithVerbs() {
	p.writeFileNow("mine")
	if !p.isStorage() {
		p.mustRunVerbs(ncn.PreRebuild, ncn.Backup, ncn.Drain, ncn.PrepareEtcd)
	}
	p.mustRunVerbs(ncn.Wipe)
}

// timeOutAtRebootAfterWipe returns a job that has not seen the node's new system and its host key.
func (p *nodeFixture) timeOutAtRebootAfterWipe() string {
	p.wipeWithVerbs()
	id := p.submitFailingJob(ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.name}, BootTimeoutSeconds: 100})
	time.Sleep(time.Hour)
	p.RunDueTimers()
	require.True(p.t, p.machine.IsUp())
	require.Equal(p.t, 2, p.machine.Generation())
	return id
}

func (p *nodeFixture) requireLaterVerbsFinishRebuild() {
	p.t.Helper()
	p.mustRunVerbs(ncn.Restore, ncn.PostRebuild)
	if !p.isStorage() {
		p.mustRunVerbs(ncn.PostRebuildKube)
	}
	require.Equal(p.t, 2, p.machine.Generation())
	p.requireInService("mine")
}

// failToDisarmAfterWipe returns a reboot that has installed the node, and has left it armed.
func (p *nodeFixture) failToDisarmAfterWipe() string {
	p.wipeWithVerbs()
	heal := p.failStep("final-disarm")
	defer heal()
	return p.submitFailingJob(ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.name}})
}

func TestContinuedRebootDoesNotBootItsNewSystemAgain(t *testing.T) {
	for name, fail := range map[string]func(*nodeFixture) string{
		"the node came up late":   (*nodeFixture).timeOutAtRebootAfterWipe,
		"the node was left armed": (*nodeFixture).failToDisarmAfterWipe,
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachRole(t, func(t *testing.T, p *nodeFixture) {
				id := fail(p)
				boot := p.machine.BootID()
				require.NoError(t, p.continueJob(p.newJobs(), id))
				require.Equal(t, boot, p.machine.BootID())
				require.False(t, bss.IsDiskWipeArmed(p.bootParams()))
				require.True(t, p.isStorage() || isCordoned(p.Cluster, p.name))
				p.requireLaterVerbsFinishRebuild()
			})
		})
	}
}

// failingOnce fails its first call, and notes whether its last call has succeeded.
type failingOnce struct{ wasCalled, hasSucceeded bool }

func (f *failingOnce) do(context.Context) error {
	f.hasSucceeded = f.wasCalled
	f.wasCalled = true
	if !f.hasSucceeded {
		return lifecycle.Denied.Errorf("injected")
	}
	return nil
}

func TestContinuedRebootRepeatsTheFailedActionOfItsSecondBoot(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		var tune failingOnce
		work := ncn.Func(func(ctx context.Context, _ ncn.Task) error { return tune.do(ctx) })
		action := alwaysAction("tune", ncn.Booted, work)
		action.Ops = []ncn.Op{ncn.OpReboot}
		p.site.Actions = []ncn.Action{action}
		id := p.failToDisarmAfterWipe()
		p.mustRunVerbs(ncn.Restore, ncn.PostRebuild)
		p.crashNode()

		require.Error(t, p.continueJob(p.newJobs(), id))
		require.NoError(t, p.continueJob(p.newJobs(), id))
		require.True(t, tune.hasSucceeded)
		p.mustRunVerbs(ncn.PostRebuildKube)
	})
}

// workWithCleanup has a step that does nothing, and a final step.
type workWithCleanup struct{ cleanUp func(context.Context) error }

func (workWithCleanup) Plan(context.Context, ncn.Task) (json.RawMessage, error) { return nil, nil }

func (w workWithCleanup) Steps(ncn.Task, json.RawMessage) (steps, finally []lifecycle.Step) {
	return []lifecycle.Step{{ID: "do", Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}},
		[]lifecycle.Step{{ID: "undo", Effect: lifecycle.Idempotent, Do: w.cleanUp}}
}

func TestContinuedRebootRepeatsTheFailedCleanupOfARebuildsAction(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		var cleanup failingOnce
		action := alwaysAction("firmware", ncn.Off, workWithCleanup{cleanup.do})
		action.Ops = []ncn.Op{ncn.OpRebuild}
		p.site.Actions = []ncn.Action{action}
		p.wipeWithVerbs()
		id := p.submitFailingJob(ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.name}})

		require.NoError(t, p.continueJob(p.newJobs(), id))
		require.True(t, cleanup.hasSucceeded)
		p.requireLaterVerbsFinishRebuild()
	})
}

func TestRestartAcceptsTheHostKeyOfANodeThatCameUpLate(t *testing.T) {
	restartWith := func(restart verb) func(*testing.T, *nodeFixture) {
		return func(t *testing.T, p *nodeFixture) {
			p.timeOutAtRebootAfterWipe()
			require.NoError(t, p.runVerb(restart))
			time.Sleep(time.Hour)
			p.requireLaterVerbsFinishRebuild()
		}
	}
	t.Run("power-cycle", func(t *testing.T) { runOnEachRoleOfCSM16(t, restartWith(ncn.PowerCycle)) })
	// A storage node does not pass the checks of a reboot before post-rebuild.
	t.Run("reboot", func(t *testing.T) { runOnKubeRoles(t, restartWith(ncn.Reboot)) })
}

func TestRebootRefusesAHostKeyThatNoPermitAdmits(t *testing.T) {
	for name, spoil := range map[string]func(*nodeFixture){
		"the site has another source of keys": func(p *nodeFixture) { p.site.HostKeys = ncn.HostKeyCA },
		"the store is another one":            func(p *nodeFixture) { p.site.BackupStoreID = "other" },
		"the site has no store":               func(p *nodeFixture) { p.site.Backups = nil },
		"another machine answers":             func(p *nodeFixture) { p.Misroute(p.name, "ncn-w003") },
		"the permit is spent": func(p *nodeFixture) {
			p.mustRunVerbs(ncn.Restore)
			other := []string{p.Machine("ncn-m001").PublicHostKey()}
			require.NoError(p.t, p.Exec().KeepHostKeys(p.t.Context(), lifecycle.Node{Name: p.name}, other))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.timeOutAtRebootAfterWipe()
				spoil(p)
				require.ErrorIs(t, p.requireRefused(ncn.Reboot), lifecycle.Denied)
			})
		})
	}
}

func TestNewRebuildBacksUpANodeThatCameUpLate(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.timeOutAtBoot()
		p.writeFileNow("newest")
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(ncn.CurrentFiles)))
		require.Equal(t, "newest", p.readFile())
	})
}

func TestResumedRunDoesNotEraseALaterInstallation(t *testing.T) {
	steps := []string{
		"bmc-check", "drain", "backup", "permit", "wipe", "record-erased", "arm", "power-off", "remove", "power-on",
		"host-key", "spend-permit", "restore",
	}
	for _, step := range steps {
		for _, state := range []string{"on", "off"} {
			t.Run(step+"/"+state, func(t *testing.T) {
				runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
					id := p.killJobAfter(step, rebuildOf(p.name))
					time.Sleep(time.Hour)
					require.NoError(t, p.withOtherJournal().runVerb(ncn.Rebuild, ncn.Unreachable()))
					time.Sleep(aMonth)
					p.writeFileNow("newest")
					if state == "off" {
						p.crashNode()
					}
					requireNoWritesBy(p, func() { require.Error(t, p.newJobs().Drive(t.Context(), id)) })
					require.Equal(t, "newest", p.readFile())
				})
			})
		}
	}
}

// requireNoWritesBy requires that f changes nothing on the cluster.
func requireNoWritesBy(p *nodeFixture, f func()) {
	p.t.Helper()
	before := len(p.Calls())
	f()
	require.Empty(p.t, p.Calls()[before:])
}

func TestResumedRunDoesNotEraseAnInstallationMadeByHand(t *testing.T) {
	for _, step := range []string{"bmc-check", "record-erased"} {
		for _, state := range []string{"on", "off"} {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				id := p.killJobAfter(step, rebuildOf(p.name))
				installByHand(t, p.Cluster, p.name)
				p.writeFileNow("newest")
				if state == "off" {
					p.crashNode()
				}
				require.Error(t, p.newJobs().Drive(t.Context(), id))
				require.Equal(t, "newest", p.readFile())
				require.False(t, bss.IsDiskWipeArmed(p.bootParams()), "%s, %s", step, state)
			})
		}
	}
}

func (p *nodeFixture) bootParams() bss.Entry {
	e, err := p.BSS().Get(p.t.Context(), p.machine.XName())
	require.NoError(p.t, err)
	return e
}

func TestResumedRunLeavesANodeThatTheVerbsHaveFinished(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		id := p.killJobAfter("spend-permit", rebuildOf(p.name))
		p.withOtherJournal().mustRunVerbs(ncn.Restore, ncn.PostRebuild)
		_ = p.withOtherJournal().runVerb(ncn.PostRebuildKube) // the old run's cordon may stay
		require.NoError(t, p.machine.PutFile("/var/lib/lifecycle/files", fakes.File{Data: []byte("restored x y\n")}))
		requireNoWritesBy(p, func() { require.Error(t, p.newJobs().Drive(t.Context(), id)) })
	})
}

func TestRebootOfAnArmedNodeNeedsThePermitOfAWipe(t *testing.T) {
	for _, isOff := range []bool{false, true} {
		runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
			p.mustRunVerbs(ncn.Backup, ncn.Drain)
			armByHand(t, p.Cluster, p.name)
			if isOff {
				p.crashNode()
			}
			require.ErrorIs(t, p.requireRefused(ncn.Reboot), lifecycle.Precondition)
		})
	}
}

// The node is still armed from its wipe, but a person has booted it since.
func TestPermitOfAWipeEndsWithTheNextBoot(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Drain, ncn.Wipe)
		installByHand(t, p.Cluster, p.name)
		armByHand(t, p.Cluster, p.name)
		p.crashNode()
		require.ErrorIs(t, p.requireRefused(ncn.Reboot), lifecycle.Precondition)
	})
}

func TestDamagedPermitPermitsNothing(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("mine")
		p.mustRunVerbs(ncn.Drain, ncn.Wipe)
		p.crashNode()
		p.CorruptObjects("ncn-permits/")
		require.ErrorIs(t, p.requireRefused(ncn.Reboot), lifecycle.Precondition)
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.Equal(t, "mine", p.readFile())
	})
}

func TestCanceledRebuildDoesNotCallAnIntactNodeErased(t *testing.T) {
	runOnNodes(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.Fail(fakes.Exec.On(p.name).Times(1<<20), lifecycle.Unavailable)
		var said []string
		p.site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult {
				said = append(said, e.Detail)
			}
			if e.Type == lifecycle.EventResult && e.Step == "power-off" {
				cancel := journal.Request{Action: journal.ActionCancel, Actor: "operator", Time: time.Now()}
				require.NoError(t, p.site.Journal.Signal(t.Context(), e.Run, cancel))
			}
		}
		require.Error(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.Equal(t, 1, p.machine.Generation())
		require.NotContains(t, strings.Join(said, "\n"), "erased")
		require.Equal(t, ncn.OpPowerOn, repairsOf(t, p.site, p.name)[0].Repair)
	}, "ncn-w002", "ncn-m002")
}

func TestContinueLeavesANodeThatAnotherJobRebuilt(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.BreakBootImage("ncn-images/k8s/0.1.110")
		spec := rebuildOf(p.name, "ncn-w003")
		spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}
		id := p.submitFailingJob(spec)
		corrected := ncn.Image("ncn-images/k8s", "0.1.113")
		require.NoError(t, p.runVerb(ncn.Rebuild, corrected, ncn.Unreachable()))
		require.NoError(t, ncn.Rebuild(t.Context(), p.site.Host("ncn-w003"), ncn.Worker, corrected))

		requireNoWritesBy(p, func() {
			require.ErrorIs(t, p.continueJob(p.newJobs(), id), lifecycle.Incomplete)
			require.NoError(t, p.newJobs().Skip(t.Context(), id, p.name, "repaired"))
			require.ErrorIs(t, p.continueJob(p.newJobs(), id), lifecycle.Deferred, "a node that has not begun")
		})
	})
}

func (p *nodeFixture) requireNoPowerOn() {
	p.t.Helper()
	require.False(p.t, slices.ContainsFunc(p.Calls(), func(c fakes.Call) bool {
		return c.Op == fakes.PowerSet && c.By.Step == "power-on"
	}))
}

func (p *nodeFixture) removeSystemDisks() {
	p.machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device { return disks[2:] })
}

// Images before CSM 1.5 partition the two smallest disks if they find no system.
func TestDeadStorageNodeWithoutSystemDisksIsNotBooted(t *testing.T) {
	for release, opts := range map[fakes.Release][]ncn.Option{
		fakes.CSM12: nil, fakes.CSM14: nil, fakes.CSM16: {goodImage()}, // whose name shows no release
	} {
		runOnNode(t, release, "ncn-s002", func(t *testing.T, p *nodeFixture) {
			p.mustRunVerbs(ncn.Backup)
			p.crashNode()
			p.removeSystemDisks()
			requireAsks(t, p.requireRefused(ncn.Rebuild, append(opts, ncn.Unreachable())...), ncn.LossOSDs)
		})
	}
}

func TestResumedRecordOfAWipeIsNoSightOfTheDisks(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		id := p.killJobAfter("wipe", rebuildOf(p.name))
		p.crashNode()
		time.Sleep(aMonth)
		p.removeSystemDisks()
		require.ErrorIs(t, p.newJobs().Drive(t.Context(), id), lifecycle.Incomplete)
		p.requireNoPowerOn()
	})
}

func TestWipedStorageNodeIsNotBootedLongAfterItsDisksWereListed(t *testing.T) {
	for name, goOn := range map[string]func(*nodeFixture, string) error{
		"resume": func(p *nodeFixture, id string) error { return p.newJobs().Drive(p.t.Context(), id) },
		"cancel and continue": func(p *nodeFixture, id string) error {
			require.NoError(p.t, p.newJobs().Cancel(p.t.Context(), id, "test"))
			_ = p.newJobs().Drive(p.t.Context(), id)
			return p.continueJob(p.newJobs(), id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *nodeFixture) {
				id := p.killJobAfter("power-off", rebuildOf(p.name))
				time.Sleep(24 * time.Hour)
				p.removeSystemDisks()
				require.Error(t, goOn(p, id))
				p.requireNoPowerOn()
			})
		})
	}
}

// A journal that was restored from a snapshot has the run at an earlier step than its permit.
func TestRewoundRunDoesNotUseItsSpentPermit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Workers: 3})
		p := &nodeFixture{w, t, w.Site(), "ncn-w002", w.Machine("ncn-w002")}
		plan, err := p.site.Host(p.name).Plan(t.Context(), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		require.NoError(t, p.site.Run(t.Context(), plan))

		p.site.Journal = journal.NewMemory()
		again, err := ncn.Planner(p.site)(t.Context(), plan.Kind, plan.Args, plan.Facts)
		require.NoError(t, err)
		again.Steps = again.Steps[1:] // the snapshot has the node identified
		requireNoWritesBy(p, func() { require.Error(t, p.site.Run(t.Context(), again)) })
	})
}

func TestRebootIsNoNewInstallation(t *testing.T) {
	runOnKubeRoles(t, func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.writeFileNow("newer than the backup")
		p.mustRunVerbs(ncn.Reboot, ncn.Rebuild)
		p.requireInService("newer than the backup")
	})
}

// A boot from disk leaves no trace in BSS, and the system disks of a wiped worker are intact.
func TestWipedNodeThatMayHaveServedNeedsConsent(t *testing.T) {
	for name, stop := range map[string]func(*nodeFixture) string{
		"failed": func(p *nodeFixture) string {
			_, id := p.failJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild})
			return id
		},
		"killed": func(p *nodeFixture) string { return p.killJobAfter("remove", rebuildOf(p.name)) },
	} {
		runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
			id := stop(p)
			fromDisk := power.Boot{Device: power.Disk, EFI: true}
			require.NoError(t, power.SetBoot(t.Context(), p.Power(), bmcOfNode(p.Cluster, p.name), fromDisk))
			turnOn(t, p.Cluster, p.name)
			time.Sleep(aMonth)
			p.writeFileNow("newest")
			p.crashNode()
			require.Error(t, p.continueJob(p.newJobs(), id), name)
			require.Equal(t, "newest", p.readFile(), name)
		})
	}
}

func runOnWorker(t *testing.T, name string, f func(*testing.T, *nodeFixture)) {
	t.Run(name, func(t *testing.T) { runOnNode(t, fakes.CSM16, "ncn-w002", f) })
}

func (p *nodeFixture) driveAndKillAfter(step, id string) {
	ctx, kill := context.WithCancel(p.t.Context())
	defer kill()
	err := p.newJobs().With(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			kill()
		}
	})).Drive(ctx, id)
	require.Equal(p.t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
}

func (p *nodeFixture) crashAndConsent() ncn.Spec {
	p.writeFileNow("old")
	p.mustRunVerbs(ncn.Backup)
	p.crashNode()
	spec := rebuildOf(p.name)
	spec.Consent = unreachable(p.name)
	return spec
}

func (p *nodeFixture) serveForAMonth() {
	time.Sleep(aMonth)
	p.RunDueTimers()
	require.True(p.t, p.machine.IsUp())
	p.writeFileNow("newest")
}

// Nobody has given any consent.
func TestPermitIsNotGrantedAfterABootSincePlanning(t *testing.T) {
	runOnWorker(t, "continued job", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("old")
		_, id := p.failJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild})
		require.NoError(t, p.newJobs().Continue(t.Context(), id))
		p.driveAndKillAfter("backup", id)
		installByHand(t, p.Cluster, p.name)
		p.serveForAMonth()
		p.crashNode()
		require.Error(t, p.newJobs().Drive(t.Context(), id))
		require.Equal(t, "newest", p.readFile())
	})
	runOnWorker(t, "reboot after wipe", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Drain, ncn.Wipe)
		p.crashNode()
		plan, err := p.site.Host(p.name).Plan(t.Context(), ncn.OpReboot, ncn.Worker)
		require.NoError(t, err)
		installByHand(t, p.Cluster, p.name)
		armByHand(t, p.Cluster, p.name) // as it was: nobody has disarmed it
		p.serveForAMonth()
		p.crashNode()
		err = p.site.Run(t.Context(), plan)
		require.Equal(t, "newest", p.readFile(), "run: %v", err)
	})
}

// refusingRunner refuses the login to the machine's first installation.
type refusingRunner struct {
	lifecycle.Runner
	m *fakes.Machine
}

func (r refusingRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if n.Name == r.m.Name() && r.m.Generation() == 1 && r.m.IsUp() {
		return lifecycle.Result{}, lifecycle.Unauthenticated.Errorf("refused")
	}
	return r.Runner.Run(ctx, n, c)
}

func TestResumedRebootDoesNotBootAStorageNodeThatWasOffForLong(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		id := p.killJobAfter("power-off", ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.name}})
		time.Sleep(24 * time.Hour)
		p.removeSystemDisks()
		require.ErrorIs(t, p.newJobs().Drive(t.Context(), id), ncn.ErrBootRisksOSDs)
		require.Equal(t, 1, p.machine.Generation())
	})
}

func TestResumedRunChangesNoNodeThatItCannotAsk(t *testing.T) {
	runOnWorker(t, "installed by hand, one lost probe", func(t *testing.T, p *nodeFixture) {
		id := p.killJobAfter("bmc-check", rebuildOf(p.name))
		installByHand(t, p.Cluster, p.name)
		p.serveForAMonth()
		p.Fail(fakes.Exec.On(p.name).Times(1), lifecycle.Unavailable)
		requireNoWritesBy(p, func() { require.Error(t, p.newJobs().Drive(t.Context(), id)) })
	})
	for _, step := range []string{"power-on", "boot-script", "boot"} {
		for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Unauthenticated} {
			runOnWorker(
				t,
				fmt.Sprint("rebuilt by another controller/", step, "/", kind),
				func(t *testing.T, p *nodeFixture) {
					id := p.killJobAfter(step, rebuildOf(p.name))
					time.Sleep(time.Hour)
					require.NoError(t, p.withOtherJournal().runVerb(ncn.Rebuild, ncn.Unreachable()))
					p.serveForAMonth()
					p.Fail(fakes.Exec.On(p.name).Times(3), kind)
					requireNoWritesBy(p, func() { require.Error(t, p.newJobs().Drive(t.Context(), id)) })
				},
			)
		}
	}
}

type brokenBMC struct{ power.Controller }

func (brokenBMC) BootOverride(context.Context, power.BMC) (power.Boot, error) {
	return power.Boot{}, lifecycle.Denied.Errorf("injected")
}

// breakBMC makes planning refuse the node, so that the job has no run on it.
func (p *nodeFixture) breakBMC() (repair func()) {
	working := p.site.Power
	p.site.Power = brokenBMC{working}
	return func() { p.site.Power = working }
}

// The driver is not replaced: its process is stopped, or an action of the phase Off takes long.
func TestStalledRunDoesNotEraseALaterInstallation(t *testing.T) {
	runOnWorker(t, "worker", func(t *testing.T, p *nodeFixture) {
		p.writeFileNow("old")
		id := p.submit(rebuildOf(p.name))
		ended, reached, goOn := make(chan error, 1), make(chan struct{}), make(chan struct{})
		go func() {
			ended <- p.newJobs().With(lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == "remove" {
					close(reached)
					<-goOn
				}
			})).Drive(t.Context(), id)
		}()
		<-reached
		installByHand(t, p.Cluster, p.name)
		armByHand(t, p.Cluster, p.name) // as the run has left it
		p.writeFileNow("newest")
		p.crashNode()
		close(goOn)
		err := <-ended
		require.Equal(t, "newest", p.readFile(), "job: %v", err)
	})
}
