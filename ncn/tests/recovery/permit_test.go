package recovery_test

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
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// timeOutAtBoot returns a job that has stopped waiting for the node's new system, a month ago.
func timeOutAtBoot(p *rig.NodeFixture) string {
	p.WriteFileNow("mine")
	spec := rig.RebuildOf(p.Name)
	spec.BootTimeout = lifecycle.Duration(100 * time.Second)
	id := p.SubmitFailingJob(spec)
	time.Sleep(rig.Month)
	p.RunDueTimers()
	require.True(p.T, p.Machine.IsUp())
	require.Equal(p.T, 2, p.Machine.Generation())
	return id
}

func TestContinueFinishesANodeThatCameUpLate(t *testing.T) {
	rig.RunOnEachRole(t, func(t *testing.T, p *rig.NodeFixture) {
		require.NoError(t, p.ContinueJob(p.Jobs(), timeOutAtBoot(p)))
		require.Equal(t, 2, p.Machine.Generation())
		require.Equal(t, "mine", p.ReadFile())
		require.Empty(t, rig.RepairsOf(t, p.Site, p.Name))
	})
}

func TestContinueDoesNotEraseAServingNodeWithoutABackup(t *testing.T) {
	rig.RunOnKubeRoles(t, func(t *testing.T, p *rig.NodeFixture) {
		id := timeOutAtBoot(p)
		p.WriteFileNow("written while the node served")

		var choice *ncn.ConsentError
		require.ErrorAs(t, p.ContinueJob(p.Jobs(), id), &choice)
		require.Equal(t, ncn.CurrentFiles, choice.Backup.Candidates[0])
		require.NoError(t, p.FollowUpdateAdvice(id))
		require.Equal(t, 2, p.Machine.Generation())
		require.Equal(t, "written while the node served", p.ReadFile())
	})
}

// Nobody has seen the new installation, and now it is off.
func TestContinueAsksBeforeItErasesAnInstallationThatNobodyHasSeen(t *testing.T) {
	rig.RunOnKubeRoles(t, func(t *testing.T, p *rig.NodeFixture) {
		id := timeOutAtBoot(p)
		p.WriteFileNow("written while the node served")
		p.CrashNode()

		rig.RequireAsks(t, p.ContinueJob(p.Jobs(), id), "unreachable")
		require.Equal(t, 2, p.Machine.Generation())
	})
}

func TestLateHostKeyNeedsTheSitesSource(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		id := timeOutAtBoot(p)
		p.Site.HostKeys = ncn.HostKeyCA
		requireNoWritesBy(p, func() { require.ErrorIs(t, p.ContinueJob(p.Jobs(), id), lifecycle.Denied) })
	})
}

func requireLaterOperationsFinishRebuild(p *rig.NodeFixture) {
	p.T.Helper()
	p.MustRunOps(ncn.Restore, ncn.PostRebuild)
	if !p.IsStorage() {
		p.MustRunOps(ncn.PostRebuildKube)
	}
	require.Equal(p.T, 2, p.Machine.Generation())
	p.RequireInService("mine")
}

func TestContinuedRebootDoesNotBootItsNewSystemAgain(t *testing.T) {
	for name, fail := range map[string]func(*rig.NodeFixture) string{
		"the node came up late":   (*rig.NodeFixture).TimeOutAtRebootAfterWipe,
		"the node was left armed": (*rig.NodeFixture).FailToDisarmAfterWipe,
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnEachRole(t, func(t *testing.T, p *rig.NodeFixture) {
				id := fail(p)
				boot := p.Machine.BootID()
				require.NoError(t, p.ContinueJob(p.Jobs(), id))
				require.Equal(t, boot, p.Machine.BootID())
				require.False(t, bss.IsDiskWipeArmed(bootParams(p)))
				require.True(t, p.IsStorage() || rig.IsCordoned(p.Cluster, p.Name))
				requireLaterOperationsFinishRebuild(p)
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
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		var tune failingOnce
		work := ncn.Func(func(ctx context.Context, _ ncn.Task) error { return tune.do(ctx) })
		action := rig.AlwaysAction("tune", ncn.Booted, work)
		action.Ops = []ncn.Op{ncn.OpReboot}
		p.Site.Actions = []ncn.Action{action}
		id := p.FailToDisarmAfterWipe()
		p.MustRunOps(ncn.Restore, ncn.PostRebuild)
		p.CrashNode()

		require.Error(t, p.ContinueJob(p.Jobs(), id))
		require.NoError(t, p.ContinueJob(p.Jobs(), id))
		require.True(t, tune.hasSucceeded)
		p.MustRunOps(ncn.PostRebuildKube)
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
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		var cleanup failingOnce
		action := rig.AlwaysAction("firmware", ncn.Off, workWithCleanup{cleanup.do})
		action.Ops = []ncn.Op{ncn.OpRebuild}
		p.Site.Actions = []ncn.Action{action}
		p.WipeStepByStep()
		id := p.SubmitFailingJob(ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.Name}})

		require.NoError(t, p.ContinueJob(p.Jobs(), id))
		require.True(t, cleanup.hasSucceeded)
		requireLaterOperationsFinishRebuild(p)
	})
}

func TestRestartAcceptsTheHostKeyOfANodeThatCameUpLate(t *testing.T) {
	restartWith := func(restart rig.Operation) func(*testing.T, *rig.NodeFixture) {
		return func(t *testing.T, p *rig.NodeFixture) {
			p.TimeOutAtRebootAfterWipe()
			require.NoError(t, p.RunOp(restart))
			time.Sleep(time.Hour)
			requireLaterOperationsFinishRebuild(p)
		}
	}
	t.Run("power-cycle", func(t *testing.T) { runOnEachRoleOfCSM16(t, restartWith(ncn.PowerCycle)) })
	// A storage node does not pass the checks of a reboot before post-rebuild.
	t.Run("reboot", func(t *testing.T) { rig.RunOnKubeRoles(t, restartWith(ncn.Reboot)) })
}

func TestRebootRefusesAHostKeyThatNoPermitAdmits(t *testing.T) {
	for name, spoil := range map[string]func(*rig.NodeFixture){
		"the site has another source of keys": func(p *rig.NodeFixture) { p.Site.HostKeys = ncn.HostKeyCA },
		"the store is another one":            func(p *rig.NodeFixture) { p.Site.BackupStoreID = "other" },
		"the site has no store":               func(p *rig.NodeFixture) { p.Site.Backups = nil },
		"another machine responds":            func(p *rig.NodeFixture) { p.Misroute(p.Name, "ncn-w003") },
		"the permit is spent": func(p *rig.NodeFixture) {
			p.MustRunOps(ncn.Restore)
			other := []string{p.Cluster.Machine("ncn-m001").PublicHostKey()}
			require.NoError(p.T, p.Exec().SetHostKeys(p.T.Context(), lifecycle.Node{Name: p.Name}, other))
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
				p.TimeOutAtRebootAfterWipe()
				spoil(p)
				require.ErrorIs(t, p.RequireRefused(ncn.Reboot), lifecycle.Denied)
			})
		})
	}
}

func TestNewRebuildBacksUpANodeThatCameUpLate(t *testing.T) {
	rig.RunOnKubeRoles(t, func(t *testing.T, p *rig.NodeFixture) {
		timeOutAtBoot(p)
		p.WriteFileNow("newest")
		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable(), ncn.FromBackup(ncn.CurrentFiles)))
		require.Equal(t, "newest", p.ReadFile())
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
				rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
					id := p.KillJobAfter(step, rig.RebuildOf(p.Name))
					time.Sleep(time.Hour)
					require.NoError(t, p.WithOtherJournal().RunOp(ncn.Rebuild, ncn.Unreachable()))
					time.Sleep(rig.Month)
					p.WriteFileNow("newest")
					if state == "off" {
						p.CrashNode()
					}
					requireNoWritesBy(p, func() { require.Error(t, p.Jobs().Execute(t.Context(), id)) })
					require.Equal(t, "newest", p.ReadFile())
				})
			})
		}
	}
}

// requireNoWritesBy requires that f changes nothing on the cluster.
func requireNoWritesBy(p *rig.NodeFixture, f func()) {
	p.T.Helper()
	before := len(p.Calls())
	f()
	require.Empty(p.T, p.Calls()[before:])
}

func TestResumedRunDoesNotEraseAnInstallationMadeByHand(t *testing.T) {
	for _, step := range []string{"bmc-check", "record-erased"} {
		for _, state := range []string{"on", "off"} {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
				id := p.KillJobAfter(step, rig.RebuildOf(p.Name))
				rig.InstallByHand(t, p.Cluster, p.Name)
				p.WriteFileNow("newest")
				if state == "off" {
					p.CrashNode()
				}
				require.Error(t, p.Jobs().Execute(t.Context(), id))
				require.Equal(t, "newest", p.ReadFile())
				require.False(t, bss.IsDiskWipeArmed(bootParams(p)), "%s, %s", step, state)
			})
		}
	}
}

func bootParams(p *rig.NodeFixture) bss.Entry {
	e, err := p.BSS().Get(p.T.Context(), p.Machine.XName())
	require.NoError(p.T, err)
	return e
}

func TestResumedRunLeavesANodeThatTheOperationsHaveFinished(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		id := p.KillJobAfter("spend-permit", rig.RebuildOf(p.Name))
		p.WithOtherJournal().MustRunOps(ncn.Restore, ncn.PostRebuild)
		_ = p.WithOtherJournal().RunOp(ncn.PostRebuildKube) // the old run's cordon may stay
		require.NoError(t, p.Machine.PutFile("/var/lib/lifecycle/files", fakes.File{Data: []byte("restored x y\n")}))
		requireNoWritesBy(p, func() { require.Error(t, p.Jobs().Execute(t.Context(), id)) })
	})
}

func TestRebootOfAnArmedNodeNeedsThePermitOfAWipe(t *testing.T) {
	for _, isOff := range []bool{false, true} {
		rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
			p.MustRunOps(ncn.Backup, ncn.Drain)
			rig.ArmByHand(t, p.Cluster, p.Name)
			if isOff {
				p.CrashNode()
			}
			require.ErrorIs(t, p.RequireRefused(ncn.Reboot), lifecycle.Precondition)
		})
	}
}

// The node is still armed from its wipe, but an operator has booted it since.
func TestPermitOfAWipeEndsWithTheNextBoot(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.MustRunOps(ncn.Drain, ncn.Wipe)
		rig.InstallByHand(t, p.Cluster, p.Name)
		rig.ArmByHand(t, p.Cluster, p.Name)
		p.CrashNode()
		require.ErrorIs(t, p.RequireRefused(ncn.Reboot), lifecycle.Precondition)
	})
}

func TestDamagedPermitPermitsNothing(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("mine")
		p.MustRunOps(ncn.Drain, ncn.Wipe)
		p.CrashNode()
		fakeaccess.ClusterOf(p.Cluster).CorruptObjects("ncn-permits/")
		require.ErrorIs(t, p.RequireRefused(ncn.Reboot), lifecycle.Precondition)
		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()))
		require.Equal(t, "mine", p.ReadFile())
	})
}

func TestCanceledRebuildDoesNotCallAnIntactNodeErased(t *testing.T) {
	rig.RunOnNodes(t, func(t *testing.T, p *rig.NodeFixture) {
		p.MustRunOps(ncn.Backup)
		p.Fail(fakes.Exec.On(p.Name).Times(1<<20), lifecycle.Unavailable)
		var said []string
		p.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult {
				said = append(said, e.Detail)
			}
			if e.Type == lifecycle.EventResult && e.Step == "power-off" {
				cancel := journal.Request{Action: journal.ActionCancel, Actor: "operator", Time: time.Now()}
				require.NoError(t, p.Site.Journal.Signal(t.Context(), e.Run, cancel))
			}
		}
		require.Error(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()))
		require.Equal(t, 1, p.Machine.Generation())
		require.NotContains(t, strings.Join(said, "\n"), "erased")
		require.Equal(t, ncn.OpPowerOn, rig.RepairsOf(t, p.Site, p.Name)[0].Repair)
	}, "ncn-w002", "ncn-m002")
}

func TestContinueLeavesANodeThatAnotherJobRebuilt(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		p.BreakBootImage("ncn-images/k8s/0.1.110")
		spec := rig.RebuildOf(p.Name, "ncn-w003")
		spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}
		id := p.SubmitFailingJob(spec)
		corrected := ncn.Image("ncn-images/k8s", "0.1.113")
		require.NoError(t, p.RunOp(ncn.Rebuild, corrected, ncn.Unreachable()))
		require.NoError(t, ncn.Rebuild(t.Context(), p.Site.Host("ncn-w003"), ncn.Worker, corrected))

		requireNoWritesBy(p, func() {
			require.ErrorIs(t, p.ContinueJob(p.Jobs(), id), lifecycle.Incomplete)
			require.NoError(t, p.Jobs().Skip(t.Context(), id, p.Name, "repaired"))
			require.ErrorIs(t, p.ContinueJob(p.Jobs(), id), lifecycle.Deferred, "a node that has not begun")
		})
	})
}

func requireNoPowerOn(p *rig.NodeFixture) {
	p.T.Helper()
	require.False(p.T, slices.ContainsFunc(p.Calls(), func(c fakes.Call) bool {
		return c.Op == fakes.PowerSet && c.By.Step == "power-on"
	}))
}

func removeSystemDisks(p *rig.NodeFixture) {
	p.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device { return disks[2:] })
}

// Images before CSM 1.5 partition the two smallest disks if they find no system.
func TestDeadStorageNodeWithoutSystemDisksIsNotBooted(t *testing.T) {
	for release, opts := range map[fakes.Release][]ncn.Option{
		fakes.CSM12: nil, fakes.CSM14: nil, fakes.CSM16: {goodImage()}, // whose name shows no release
	} {
		rig.RunOnNode(t, release, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
			p.MustRunOps(ncn.Backup)
			p.CrashNode()
			removeSystemDisks(p)
			rig.RequireAsks(t, p.RequireRefused(ncn.Rebuild, append(opts, ncn.Unreachable())...), ncn.LossOSDs)
		})
	}
}

func TestResumedRecordOfAWipeIsNoSightOfTheDisks(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
		id := p.KillJobAfter("wipe", rig.RebuildOf(p.Name))
		p.CrashNode()
		time.Sleep(rig.Month)
		removeSystemDisks(p)
		require.ErrorIs(t, p.Jobs().Execute(t.Context(), id), lifecycle.Incomplete)
		requireNoPowerOn(p)
	})
}

func TestWipedStorageNodeIsNotBootedLongAfterItsDisksWereListed(t *testing.T) {
	for name, goOn := range map[string]func(*rig.NodeFixture, string) error{
		"resume": func(p *rig.NodeFixture, id string) error { return p.Jobs().Execute(p.T.Context(), id) },
		"cancel and continue": func(p *rig.NodeFixture, id string) error {
			require.NoError(p.T, p.Jobs().Cancel(p.T.Context(), id, "test"))
			_ = p.Jobs().Execute(p.T.Context(), id)
			return p.ContinueJob(p.Jobs(), id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
				id := p.KillJobAfter("power-off", rig.RebuildOf(p.Name))
				time.Sleep(24 * time.Hour)
				removeSystemDisks(p)
				require.Error(t, goOn(p, id))
				requireNoPowerOn(p)
			})
		})
	}
}

// A journal that was restored from a snapshot has the run at an earlier step than its permit.
func TestRewoundRunDoesNotUseItsSpentPermit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Workers: 3})
		p := rig.NewNodeFixture(t, w, "ncn-w002")
		plan, err := rig.PlanHost(t.Context(), p.Site.Host(p.Name), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		require.NoError(t, rig.RunPlan(t.Context(), p.Site, plan))

		p.Site.Journal = journal.NewMemory()
		again, err := rig.PlannerOf(p.Site)(t.Context(), plan.Kind, plan.Args, plan.Facts)
		require.NoError(t, err)
		again.Steps = again.Steps[1:] // the snapshot has the node identified
		requireNoWritesBy(p, func() { require.Error(t, rig.RunPlan(t.Context(), p.Site, again)) })
	})
}

func TestRebootIsNoNewInstallation(t *testing.T) {
	rig.RunOnKubeRoles(t, func(t *testing.T, p *rig.NodeFixture) {
		p.MustRunOps(ncn.Backup)
		p.WriteFileNow("newer than the backup")
		p.MustRunOps(ncn.Reboot, ncn.Rebuild)
		p.RequireInService("newer than the backup")
	})
}

// A boot from disk leaves no trace in BSS, and the system disks of a wiped worker are intact.
func TestWipedNodeThatMayHaveServedNeedsConsent(t *testing.T) {
	for name, stop := range map[string]func(*rig.NodeFixture) string{
		"failed": func(p *rig.NodeFixture) string {
			_, id := p.FailJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild})
			return id
		},
		"killed": func(p *rig.NodeFixture) string { return p.KillJobAfter("remove", rig.RebuildOf(p.Name)) },
	} {
		rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
			id := stop(p)
			fromDisk := power.Boot{Device: power.Disk, EFI: true}
			require.NoError(t, power.SetBoot(t.Context(), p.Power(), rig.BMCOfNode(p.Cluster, p.Name), fromDisk))
			rig.TurnOn(t, p.Cluster, p.Name)
			time.Sleep(rig.Month)
			p.WriteFileNow("newest")
			p.CrashNode()
			require.Error(t, p.ContinueJob(p.Jobs(), id), name)
			require.Equal(t, "newest", p.ReadFile(), name)
		})
	}
}

// Nobody has given any consent.
func TestPermitIsNotGrantedAfterABootSincePlanning(t *testing.T) {
	rig.RunOnWorker(t, "continued job", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("old")
		_, id := p.FailJobAt("power-on", ncn.Spec{Op: ncn.OpRebuild})
		require.NoError(t, p.Jobs().Continue(t.Context(), id))
		p.ExecuteAndKillAfter("backup", id)
		rig.InstallByHand(t, p.Cluster, p.Name)
		p.ServeForAMonth()
		p.CrashNode()
		require.Error(t, p.Jobs().Execute(t.Context(), id))
		require.Equal(t, "newest", p.ReadFile())
	})
	rig.RunOnWorker(t, "reboot after wipe", func(t *testing.T, p *rig.NodeFixture) {
		p.MustRunOps(ncn.Drain, ncn.Wipe)
		p.CrashNode()
		plan, err := rig.PlanHost(t.Context(), p.Site.Host(p.Name), ncn.OpReboot, ncn.Worker)
		require.NoError(t, err)
		rig.InstallByHand(t, p.Cluster, p.Name)
		rig.ArmByHand(t, p.Cluster, p.Name) // as it was: nobody has disarmed it
		p.ServeForAMonth()
		p.CrashNode()
		err = rig.RunPlan(t.Context(), p.Site, plan)
		require.Equal(t, "newest", p.ReadFile(), "run: %v", err)
	})
}

func TestResumedRebootDoesNotBootAStorageNodeThatWasOffForLong(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-s002", func(t *testing.T, p *rig.NodeFixture) {
		id := p.KillJobAfter("power-off", ncn.Spec{Op: ncn.OpReboot, Hosts: []string{p.Name}})
		time.Sleep(24 * time.Hour)
		removeSystemDisks(p)
		require.ErrorIs(t, p.Jobs().Execute(t.Context(), id), ncn.ErrBootRisksOSDs)
		require.Equal(t, 1, p.Machine.Generation())
	})
}

func TestResumedRunChangesNoNodeThatItCannotAsk(t *testing.T) {
	rig.RunOnWorker(t, "installed by hand, one lost probe", func(t *testing.T, p *rig.NodeFixture) {
		id := p.KillJobAfter("bmc-check", rig.RebuildOf(p.Name))
		rig.InstallByHand(t, p.Cluster, p.Name)
		p.ServeForAMonth()
		p.Fail(fakes.Exec.On(p.Name).Times(1), lifecycle.Unavailable)
		requireNoWritesBy(p, func() { require.Error(t, p.Jobs().Execute(t.Context(), id)) })
	})
	for _, step := range []string{"power-on", "boot-script", "boot"} {
		for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Unauthenticated} {
			rig.RunOnWorker(
				t,
				fmt.Sprint("rebuilt by another controller/", step, "/", kind),
				func(t *testing.T, p *rig.NodeFixture) {
					id := p.KillJobAfter(step, rig.RebuildOf(p.Name))
					time.Sleep(time.Hour)
					require.NoError(t, p.WithOtherJournal().RunOp(ncn.Rebuild, ncn.Unreachable()))
					p.ServeForAMonth()
					p.Fail(fakes.Exec.On(p.Name).Times(3), kind)
					requireNoWritesBy(p, func() { require.Error(t, p.Jobs().Execute(t.Context(), id)) })

					// The newer permit stops the run before it contacts the node, so the fault is
					// still pending.
					require.Error(t, ncn.CheckHealthy(t.Context(), p.Site.Host(p.Name)))
				},
			)
		}
	}
}

// The owner is not replaced: its process is stopped, or an action of the phase Off takes long.
func TestStalledRunDoesNotEraseALaterInstallation(t *testing.T) {
	rig.RunOnWorker(t, "worker", func(t *testing.T, p *rig.NodeFixture) {
		p.WriteFileNow("old")
		id := p.Submit(rig.RebuildOf(p.Name))
		ended, reached, goOn := make(chan error, 1), make(chan struct{}), make(chan struct{})
		go func() {
			ended <- p.Jobs().With(lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == "remove" {
					close(reached)
					<-goOn
				}
			})).Execute(t.Context(), id)
		}()
		<-reached
		rig.InstallByHand(t, p.Cluster, p.Name)
		rig.ArmByHand(t, p.Cluster, p.Name) // as the run has left it
		p.WriteFileNow("newest")
		p.CrashNode()
		close(goOn)
		err := <-ended
		require.Equal(t, "newest", p.ReadFile(), "job: %v", err)
	})
}
