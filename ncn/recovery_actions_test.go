package ncn_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

const nextConfiguration = "management-25.3"

func runOnEachRoleOfCSM16(t *testing.T, test func(*testing.T, *nodeFixture)) {
	for _, name := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
		t.Run(name, func(t *testing.T) { runOnNode(t, fakes.CSM16, name, test) })
	}
}

// addCommands gives the site one command before and one after each node. The result lists their
// runs.
func (p *nodeFixture) addCommands() (before, after *[]string) {
	first, before := scriptAction(p.Cluster, "first", ncn.BeforeOutage)
	last, after := scriptAction(p.Cluster, "last", ncn.Booted)
	p.site.Actions = []ncn.Action{first, last}
	return before, after
}

func (p *nodeFixture) requireConfigured(name string) {
	p.t.Helper()
	c, err := p.CFS().Component(p.t.Context(), p.machine.XName())
	require.NoError(p.t, err)
	require.Equal(p.t, csm.Component{Enabled: true, Desired: name, Status: csm.FullyConfigured}, c)
}

func TestDeadNodeGetsTheStepsOfTheSite(t *testing.T) {
	runOnEachRoleOfCSM16(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		p.mustRunVerbs(ncn.Backup)
		before, after := p.addCommands()
		p.AddCFSConfiguration(nextConfiguration)
		p.crashNode()
		opts := []ncn.Option{ncn.Unreachable(), ncn.Spec{Configuration: nextConfiguration}}
		plan, err := p.site.Host(p.name).Plan(t.Context(), ncn.OpRebuild, append(opts, roleByName(p.name))...)
		require.NoError(t, err)
		forecasts, err := engine.DryRun(t.Context(), plan)
		require.NoError(t, err)
		for _, f := range forecasts {
			require.NotEqual(t, lifecycle.OutcomeRefused, f.Verdict, "%+v", f)
		}

		require.NoError(t, p.runVerb(ncn.Rebuild, opts...))
		p.requireInService("mine")
		p.requireConfigured(nextConfiguration)
		require.Empty(t, *before)
		require.Len(t, *after, 1)
	})
}

func TestFailedCommandLeavesTheNodeUnfinished(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		runOnEachRoleOfCSM16(t, func(t *testing.T, p *nodeFixture) {
			p.writeFile("mine")
			before, after := p.addCommands()
			jobs, id := p.failJobAt("action-last", ncn.Spec{Op: op})
			if op == ncn.OpRebuild {
				require.NotEmpty(t, repairsOf(t, p.site, p.name))
			}
			boot := p.machine.BootID()
			require.NoError(t, p.continueJob(jobs, id))
			p.requireInService("mine")
			require.Equal(t, boot, p.machine.BootID())
			require.Equal(t, []int{1, 1}, []int{len(*before), len(*after)})
		})
	}
}

// The way of docs/csm.md for a waiver that is needed only after the erasing.
func TestFinishingByHandRunsTheCommandsAndErasesNothing(t *testing.T) {
	runOnEachRoleOfCSM16(t, func(t *testing.T, p *nodeFixture) {
		p.writeFile("mine")
		before, after := p.addCommands()
		p.site.Timeouts.Validation = time.Minute
		failTestDuringOutage(p.Cluster, p.name, "clock-skew")
		kubernetes, storage := fakes.CSM16.NextImages()
		image, finish := ncn.Image(kubernetes.Path, kubernetes.Version), ncn.PostRebuildKube
		if p.isStorage() {
			image, finish = ncn.StorageImage(storage.Path, storage.Version), ncn.PostRebuild
		}
		require.Error(t, ncn.Upgrade(t.Context(), p.site, []string{p.name}, image))
		boot := p.machine.BootID()

		require.ErrorAs(t, p.runVerb(finish), new(*ncn.ValidationError))
		waiver := ncn.Waive("test:clock-skew", "ticket 7")
		require.NoError(t, p.runVerb(finish, waiver))
		require.NoError(t, ncn.Upgrade(t.Context(), p.site, []string{p.name}, image, waiver))
		p.HealGossTest(p.name, "clock-skew", 0)
		p.requireInService("mine")
		require.Equal(t, boot, p.machine.BootID())
		require.Equal(t, []int{1, 3}, []int{len(*before), len(*after)}, "once in each job that had the phase")
	})
}

func TestContinuedRebootIsValidated(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.site.Timeouts.Validation = time.Minute
		jobs, id := p.failJobAt("check-validate", ncn.Spec{Op: ncn.OpReboot})
		p.FailGossTest(p.name, "clock-skew")
		require.ErrorAs(t, p.continueJob(jobs, id), new(*ncn.ValidationError))
	})
}

func TestFinishingSetsAMissedConfiguration(t *testing.T) {
	runOnEachRoleOfCSM16(t, func(t *testing.T, p *nodeFixture) {
		p.AddCFSConfiguration(nextConfiguration)
		jobs, id := p.failJobAt("restore", ncn.Spec{Op: ncn.OpRebuild, Configuration: nextConfiguration})
		p.SetCFSComponent(p.machine.XName(),
			csm.Component{Enabled: true, Desired: "old", Status: csm.FullyConfigured})
		require.NoError(t, p.continueJob(jobs, id))
		p.requireConfigured(nextConfiguration)
		require.Equal(t, 2, p.machine.Generation())
	})
}

func TestUpToDateNodeGetsTheConfigurationAndNoCommands(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Rebuild)
		before, after := p.addCommands()
		p.AddCFSConfiguration(nextConfiguration)
		next := ncn.Spec{Configuration: nextConfiguration}
		require.NoError(t, ncn.Upgrade(t.Context(), p.site, []string{p.name}, next))
		p.requireConfigured(nextConfiguration)
		require.Equal(t, 2, p.machine.Generation())
		require.Empty(t, slices.Concat(*before, *after))
	})
}

func TestWorkerThatServesNobodyNeedsNoOtherTargets(t *testing.T) {
	for name, takeOut := range map[string]func(*nodeFixture){
		"dead": (*nodeFixture).crashNode, "half built": (*nodeFixture).reinstallWithoutRestore,
	} {
		t.Run(name, func(t *testing.T) {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.mustRunVerbs(ncn.Backup)
				takeOut(p)
				p.EnableISCSIProjection("ncn-w001", p.name)
				putFile(t, p.Cluster, p.name, "/opt/cray/shasta/cos/bin/prechecks_for_worker_reboots", "exit 1\n")
				plan, err := p.site.Host(p.name).Plan(t.Context(), ncn.OpRebuild, ncn.Worker, ncn.Unreachable())
				require.NoError(t, err)
				has := func(id string) bool {
					return slices.ContainsFunc(plan.Steps, func(s lifecycle.Step) bool { return s.ID == id })
				}
				require.Equal(t, []bool{false, true}, []bool{has("worker-prechecks"), has("iscsi-target")})
				for _, s := range plan.Steps {
					if s.ID == "check-iscsi-targets" {
						require.NoError(t, s.Do(t.Context()))
					}
				}
			})
		})
	}
}

func TestDeadMasterGetsTheDocsFromItsBackup(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-m001", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.replaceDisks()
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		for _, master := range []string{"ncn-m001", "ncn-m002"} {
			_, has := p.Machine(master).InstalledPackage("docs-csm")
			require.True(t, has, master)
		}
	})
}

// startOutageOfBSS makes BSS fail for a time, once a step has begun.
func (p *nodeFixture) startOutageOfBSS(step string, d time.Duration) {
	var end atomic.Pointer[time.Time]
	p.OnCall(func(c fakes.Call) error {
		if c.By.Step == step {
			end.CompareAndSwap(nil, new(time.Now().Add(d)))
		}
		if until := end.Load(); until != nil && strings.HasPrefix(string(c.Op), "bss.") && time.Now().Before(*until) {
			return lifecycle.Unavailable.Errorf("BSS is down")
		}
		return nil
	}, nil)
}

func TestRebuildOfADeadStorageNodeOutlastsAnOutage(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		p.crashNode()
		p.site.PollInterval = 20 * time.Second
		p.startOutageOfBSS("boot-script", 2*time.Hour)
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
	})
}

func TestSecondCancelEndsTheWaitForAService(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.site.PollInterval, p.site.Timeouts.Outage = 20*time.Second, 24*time.Hour
		p.startOutageOfBSS("disarm", 24*time.Hour)
		jobs := newJobService(p.site)
		id, err := jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{p.name}})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		ended := make(chan error, 1)
		go func() { ended <- jobs.Drive(ctx, id) }()
		for range 2 {
			time.Sleep(2 * time.Hour)
			require.Empty(t, ended)
			require.NoError(t, jobs.Cancel(t.Context(), id, "BSS stays down"))
		}
		time.Sleep(time.Hour)
		require.Len(t, ended, 1)
		require.Equal(t, job.HostNeedsHuman, hostStates(t, jobs, id)[p.name], "the node is still armed")
	})
}

func TestPathsOfTheSiteAreInEveryBackup(t *testing.T) {
	const file = "/opt/site/license"
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		requireFile := func(want string) {
			t.Helper()
			got, err := p.machine.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, want, string(got))
		}
		p.site.BackupPaths = map[lifecycle.Role][]string{lifecycle.Worker: {"/opt/site"}}
		putFile(t, p.Cluster, p.name, file, "first")
		p.mustRunVerbs(ncn.Rebuild)
		requireFile("first")

		putFile(t, p.Cluster, p.name, file, "second")
		p.mustRunVerbs(ncn.PreRebuild, ncn.Drain, ncn.Wipe, ncn.Reboot, ncn.Restore)
		requireFile("second")

		p.mustRunVerbs(ncn.PostRebuildKube)
		p.reinstallWithoutRestore()
		p.site.BackupPaths[lifecycle.Worker] = []string{"/srv/new"}
		time.Sleep(time.Hour)
		require.NoError(t, p.machine.PutFile("/srv/new/notes", fakes.File{Mode: 0o600, Data: []byte("unsaved")}))
		p.requireBackupChoice(ncn.Rebuild)

		p.site.BackupPaths[lifecycle.Worker] = []string{"/"}
		require.ErrorIs(t, p.requireRefused(ncn.Backup), lifecycle.Invalid)
	})
}

// vaultedPower asks for the BMC's credential before each command, as the real controllers do.
type vaultedPower struct {
	power.Controller
	secrets lifecycle.Credentials
}

func (v vaultedPower) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	if _, err := v.secrets.Credential(ctx, "bmc/"+bmc.Name); err != nil {
		return err
	}
	return v.Controller.SetBoot(ctx, bmc, b)
}

type credentialsFunc func(context.Context, string) (lifecycle.Credential, error)

func (f credentialsFunc) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	if xname, ok := strings.CutPrefix(name, "bmc/"); ok {
		return f(ctx, xname)
	}
	return lifecycle.Credential{}, lifecycle.NotFound
}

func TestRebuildOutlastsAnOutageOfHSMSCSDOrCPS(t *testing.T) {
	for _, service := range []string{"hsm.locks", "credentials.", "cps."} {
		t.Run(service, func(t *testing.T) {
			runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
				p.EnableDVSProjection("ncn-w001", "ncn-w002", "ncn-w003")
				p.site.PollInterval, p.site.Credentials = 20*time.Second, credentialsFunc(
					fakeaccess.ClusterOf(p.Cluster).BMCCredential,
				)
				p.site.Power = power.Guard(vaultedPower{p.site.Power, p.site.Credentials}, p.Locks())
				startOutageAfterWipe(p.Cluster, service, time.Hour)
				p.mustRunVerbs(ncn.Rebuild)
			})
		})
	}
}

// The service answers again by the time that the run asks which service is down.
func TestRebuildOutlastsAShortOutage(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		var hasFailed atomic.Bool
		p.OnCall(func(c fakes.Call) error {
			if c.By.Step == "ceph-return" && c.Op == "inventory.read" && !hasFailed.Swap(true) {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)
		p.mustRunVerbs(ncn.Rebuild)
		require.True(t, hasFailed.Load())
	})
}

func TestUnreachableNodeIsNoOutage(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.addCommands()
		var attempts atomic.Int32
		p.OnCall(func(c fakes.Call) error {
			if c.Name == "action.last" && attempts.Add(1) < 10 {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(p.runVerb(ncn.Rebuild)))
		require.EqualValues(t, 2, attempts.Load())
	})
}

func TestDeadHostOfACommandCanBeRebuilt(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-m002", func(t *testing.T, p *nodeFixture) {
		p.mustRunVerbs(ncn.Backup)
		before, after := p.addCommands()
		for i := range p.site.Actions {
			p.site.Actions[i].Do = ncn.Script{Run: "true", On: p.name}
		}
		p.crashNode()
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
		require.Equal(t, []int{0, 1}, []int{len(*before), len(*after)})
	})
}

func TestNodeStaysInServiceWhileTheHostOfItsLastCommandIsDown(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		p.addCommands()
		p.site.Actions[1].Do = ncn.Script{Run: "true", On: "ncn-m003"}
		cutPower(p.Cluster, "ncn-m003")
		require.ErrorContains(t, p.requireRefused(ncn.Rebuild), "ncn-m003")
		require.ErrorContains(t, p.requireRefused(ncn.Reboot), "ncn-m003")
	})
}

func TestRepairOfAnUnfinishedNodeRunsTheLastCommand(t *testing.T) {
	for name, repair := range map[string]verb{"ncn-w002": ncn.PostRebuildKube, "ncn-s002": ncn.PostRebuild} {
		runOnNode(t, fakes.CSM16, name, func(t *testing.T, p *nodeFixture) {
			before, after := p.addCommands()
			p.failJobAt("action-last", ncn.Spec{Op: ncn.OpRebuild})
			p.mustRunVerbs(repair)
			require.Empty(t, repairsOf(t, p.site, p.name))
			require.Equal(t, []int{1, 1}, []int{len(*before), len(*after)})
		})
	}
}

// jumpingRunner reaches all nodes through one machine.
type jumpingRunner struct {
	lifecycle.Runner
	through *fakes.Machine
}

func (j jumpingRunner) JumpHostBootIDs(context.Context) []string { return []string{j.through.BootID()} }

func TestJumpHostIsNotErased(t *testing.T) {
	runOnNode(t, fakes.CSM16, "ncn-s002", func(t *testing.T, p *nodeFixture) {
		exec := p.site.Exec
		p.site.Exec = jumpingRunner{exec, p.machine}
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild), lifecycle.Precondition)
		require.ErrorIs(t, p.requireRefused(ncn.Wipe), lifecycle.Precondition)
		_, err := p.site.Host("ncn-s003").Plan(t.Context(), ncn.OpRebuild, ncn.Storage)
		require.NoError(t, err)
	})
}
