package actions_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestCheckWaitsAndShowsItsBlocker(t *testing.T) {
	tests := map[string]struct {
		timeout, passesAfter, waits time.Duration
		want                        error
	}{
		"passes":          {timeout: 0, passesAfter: 9 * time.Minute, waits: 9 * time.Minute, want: nil},
		"default timeout": {timeout: 0, passesAfter: time.Hour, waits: 10 * time.Minute, want: lifecycle.Timeout},
		"long timeout":    {timeout: 2 * time.Hour, passesAfter: time.Hour, waits: time.Hour, want: nil},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			var calledAt []time.Time
			f.Site.Checks = []ncn.Check{{Name: "ecc", Timeout: tt.timeout, Run: func(context.Context, ncn.Task) error {
				calledAt = append(calledAt, time.Now())
				if time.Since(calledAt[0]) < tt.passesAfter {
					return errors.New("memory errors")
				}
				return nil
			}}}
			f.Site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventWait && e.Step == "check-ecc" {
					_ = p.record(e.Detail)
				}
			}

			err := ncn.Reboot(t.Context(), f.Site.Host(worker))

			require.ErrorIs(t, err, tt.want)
			require.InDelta(t, tt.waits, calledAt[len(calledAt)-1].Sub(calledAt[0]), float64(time.Minute))
			require.Contains(t, strings.Join(p.takeRecorded(), "\n"), "memory errors")
			if err != nil {
				require.ErrorContains(t, err, "memory errors")
			}
		})
	}
}

func TestFailedCheckAtEachMoment(t *testing.T) {
	tests := map[ncn.CheckStage]struct {
		wantErr                   lifecycle.Kind
		wantFlashed, wantCordoned bool
	}{
		ncn.Planning:   {wantErr: lifecycle.Denied}, // only the later stages retry until the timeout
		ncn.Disruption: {wantErr: lifecycle.Timeout},
		ncn.Shutdown:   {wantErr: lifecycle.Timeout},
		ncn.Return:     {wantErr: lifecycle.Timeout, wantFlashed: true, wantCordoned: true},
		ncn.NextNode:   {wantErr: lifecycle.Timeout, wantFlashed: true},
	}
	wantPowerOns := map[ncn.Op]int{ncn.OpMaintain: 0, ncn.OpReboot: 1, ncn.OpRebuild: 1}

	for op := range wantPowerOns {
		for _, stage := range op.CheckStages() {
			rig.Subtest(t, fmt.Sprint(op, " ", stage), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				tt := tests[stage]
				p := newProgram(f)
				p.addAction("flash", ncn.Drained)
				p.addCheck("health", stage)
				p.setFailing("health")

				require.ErrorIs(t, p.runJob(newSpec(op, worker)), tt.wantErr)
				recorded := p.takeRecorded()
				require.Equal(t, tt.wantFlashed, slices.Contains(recorded, "flash"), recorded)
				require.Equal(t, tt.wantCordoned, f.IsCordoned(worker))

				require.ErrorIs(t, p.continueJob(), tt.wantErr, "the check runs again")
				require.Equal(t, tt.wantCordoned, f.IsCordoned(worker))

				p.stopFailing()
				require.NoError(t, p.continueJob())
				recorded = append(recorded, p.takeRecorded()...)
				flashes := slices.DeleteFunc(recorded, func(s string) bool { return s != "flash" })
				require.Len(t, flashes, 1)
				require.False(t, f.IsCordoned(worker))
				require.Equal(t, wantPowerOns[op], p.countPowerOns())
			})
		}
	}
}

func TestOnlyACheckBeforeTheNextNodeIgnoresTheBudget(t *testing.T) {
	tests := map[ncn.CheckStage]struct {
		wantJob        lifecycle.State
		wantSecondNode job.HostState
	}{
		ncn.Disruption: {wantJob: lifecycle.StateDeferred, wantSecondNode: job.HostDone},
		ncn.NextNode:   {wantJob: lifecycle.StateFailed, wantSecondNode: job.HostWaiting},
	}

	for stage, tt := range tests {
		rig.Subtest(t, string(stage), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addCheck("osds", stage).Run = func(_ context.Context, task ncn.Task) error { return p.record(task.Node.Name) }
			p.setFailing("ncn-w001")
			spec := newSpec(ncn.OpReboot, "ncn-w001", "ncn-w002")
			spec.Policy = policyWithFailureBudget(5)

			err := p.runJob(spec)

			require.Equal(t, tt.wantJob, lifecycle.StateOf(err), "%v", err)
			status, err := f.Jobs().Get(t.Context(), jobID)
			require.NoError(t, err)
			require.Equal(t, tt.wantSecondNode, status.Hosts[1].State)
			require.False(t, f.IsCordoned("ncn-w001"))
		})
	}
}

// A check has passed, the owner is interrupted, and the node's health changes meanwhile.
func TestCheckRunsAgainAfterAnInterruption(t *testing.T) {
	tests := map[ncn.CheckStage]struct {
		wantCordoned bool
		wantPowerOns int
	}{
		ncn.Disruption: {wantCordoned: false, wantPowerOns: 0},
		ncn.Return:     {wantCordoned: true, wantPowerOns: 1},
	}

	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
		for stage, tt := range tests {
			rig.Subtest(t, fmt.Sprint(op, " ", stage), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				p.addCheck("health", stage)
				p.submit(newSpec(op, worker))
				p.executeUntil(lifecycle.EventResult, "check-health")

				p.setFailing("health")
				require.ErrorIs(t, p.execute(), lifecycle.Timeout)

				require.Equal(t, tt.wantCordoned, f.IsCordoned(worker))
				require.Equal(t, tt.wantPowerOns, p.countPowerOns())
			})
		}
	}
}

func TestCancelEndsTheWaitForACheck(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		var canceled time.Time
		check := p.addCheck("health", ncn.Return)
		check.Timeout = time.Hour
		check.Run = func(ctx context.Context, _ ncn.Task) error {
			if canceled.IsZero() {
				canceled = time.Now()
				_ = f.Jobs().Cancel(ctx, jobID, "hopeless")
			}
			return errors.New("memory errors")
		}

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(p.runJob(newSpec(ncn.OpReboot, worker))))

		require.Less(t, time.Since(canceled), 5*time.Minute)
		require.True(t, f.IsCordoned(worker))
	})
}

func TestSelectionOfChecks(t *testing.T) {
	tests := map[string]struct {
		opts []ncn.Option
		want string
	}{
		"default": {nil, "always"},
		"named":   {[]ncn.Option{ncn.Spec{Checks: []ncn.Use{{Name: "named"}}}}, "always named"},
		"waived":  {[]ncn.Option{ncn.Waive("always", "known")}, ""},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addCheck("named", "").Applies = ncn.OnRequest
			p.addCheck("always", "")
			p.addCheck("masters", "").Roles = []lifecycle.Role{lifecycle.Master}
			p.addCheck("rebuilds", "").Ops = []ncn.Op{ncn.OpRebuild}

			require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host(worker), tt.opts...))

			require.Equal(t, tt.want, strings.Join(p.takeRecorded(), " "))
		})
	}
}

// CheckSafeToDisrupt, CheckHealthy and a dry run each run the site's checks for their stage.
func TestGatesRunTheChecks(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addCheck("quiet", ncn.Disruption)
		p.addCheck("health", ncn.Return)

		p.setFailing("quiet")
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host(worker)), lifecycle.Denied)
		require.NoError(t, ncn.CheckHealthy(t.Context(), f.Site.Host(worker)))
		dryRun, err := f.Jobs().Preview(t.Context(), newSpec(ncn.OpReboot, worker))
		require.NoError(t, err)
		require.ErrorContains(t, dryRun.Err(), "quiet")

		p.setFailing("health")
		require.ErrorIs(t, ncn.CheckHealthy(t.Context(), f.Site.Host(worker)), lifecycle.Denied)

		// An error without a kind is reported as an unmet precondition.
		for i := range f.Site.Checks {
			f.Site.Checks[i].Run = func(context.Context, ncn.Task) error { return errors.New("an alert fires") }
		}
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host(worker)), lifecycle.Precondition)
		require.ErrorIs(t, ncn.CheckHealthy(t.Context(), f.Site.Host(worker)), lifecycle.Precondition)
		require.Empty(t, f.Calls())
	})
}

func TestCheckScript(t *testing.T) {
	tests := map[string]struct {
		on, runsOn    string
		status        int
		want          error
		wantCordoned  bool
		wantUnchanged bool
	}{
		"passes":          {runsOn: "ncn-w001", status: exitOK, want: nil},
		"on another node": {on: "ncn-w003", runsOn: "ncn-w003", status: exitOK, want: nil},
		"fails":           {runsOn: "ncn-w001", status: exitFailure, want: lifecycle.Timeout, wantCordoned: true},
		"missing program": {runsOn: "ncn-w001", status: exitNotFound, want: lifecycle.Invalid, wantUnchanged: true},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			f.Site.Checks = []ncn.Check{{Name: "gpu", Script: "nvidia-smi", On: tt.on, Timeout: time.Minute}}
			p.handleScript("check.gpu", tt.status)
			gpu := ncn.Use{Name: "gpu", Params: map[string]any{"count": 4}}

			err := ncn.Reboot(t.Context(), f.Site.Host(worker), ncn.Spec{Checks: []ncn.Use{gpu}})

			require.ErrorIs(t, err, tt.want)
			wantCall := "check.gpu on " + tt.runsOn + ": ncn-w001 count=4"
			require.Equal(t, []string{wantCall}, slices.Compact(p.takeRecorded()))
			require.Equal(t, tt.wantCordoned, f.IsCordoned(worker))
			require.Equal(t, tt.wantUnchanged, len(f.Calls()) == 0, "changes: %v", f.Calls())
		})
	}
}

func TestCheckScriptOnTheController(t *testing.T) {
	tests := map[string]struct {
		script string
		want   error
	}{
		"receives the node and parameters": {script: `read -r line && [ "$NODE $line" = "ncn-w001 count=4" ]`},
		"fails with its output":            {script: `echo 3 of 4 GPUs; exit 1`, want: lifecycle.Timeout},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			f.Site.PollInterval = 20 * time.Second
			f.Site.ControllerExec = nil // run real processes
			f.Site.Checks = []ncn.Check{{Name: "gpu", Script: tt.script, On: ncn.Controller, Timeout: time.Minute}}
			gpu := ncn.Use{Name: "gpu", Params: map[string]any{"count": 4}}

			err := ncn.Reboot(t.Context(), f.Site.Host(worker), ncn.Spec{Checks: []ncn.Use{gpu}})

			require.ErrorIs(t, err, tt.want)
			if tt.want != nil {
				require.ErrorContains(t, err, "3 of 4 GPUs")
			}
		})
	}
}

func TestRebootWithoutBSSRunsChecks(t *testing.T) {
	tests := map[string]func(*program){
		"goss": func(p *program) {
			p.Site.Platform.Tests = p.Cluster.Site().Platform.Tests
			rig.FailTestDuringDisruption(p.Cluster, worker, "the fabric is up")
		},
		"own check": func(p *program) { p.setFailing(p.addCheck("fabric", ncn.Return).Name) },
	}

	for name, makeUnhealthy := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.removeCSM()
			makeUnhealthy(p)

			require.ErrorContains(t, ncn.Reboot(t.Context(), f.Site.Host(worker)), "fabric")
			require.True(t, f.IsCordoned(worker))
		})
	}
}

func TestRebootWithoutBSSChecksBMCBeforeDrain(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.removeCSM()
		f.Fail(fakes.PowerState.On(worker), lifecycle.Unauthenticated)

		p.requireRefused(ncn.Reboot(t.Context(), f.Site.Host(worker)), lifecycle.Unauthenticated)
	})
}

// The node is the only one that serves the root file systems of the compute nodes.
func TestEveryDisruptionRequiresOtherDVSAndISCSIServers(t *testing.T) {
	tests := map[string]func(*fakes.Cluster, ...string){
		"DVS":   func(c *fakes.Cluster, workers ...string) { fakeaccess.ClusterOf(c).EnableDVSProjection(workers...) },
		"iSCSI": (*fakes.Cluster).EnableISCSIProjection,
	}

	for name, serve := range tests {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpPowerOff, ncn.OpPowerCycle, ncn.OpMaintain} {
			rig.Subtest(t, name+" "+string(op), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				serve(f.Cluster, worker)
				if op == ncn.OpPowerOff || op == ncn.OpPowerCycle {
					require.NoError(t, ncn.Drain(t.Context(), f.Site.Host(worker)))
					time.Sleep(10 * time.Minute) // until the evicted pods run elsewhere
				}
				boot := f.Machine(worker).BootID()

				require.ErrorContains(t, p.runJob(newSpec(op, worker)), name)

				require.True(t, f.Machine(worker).IsUp())
				require.Equal(t, boot, f.Machine(worker).BootID())
			})
		}
	}
}

func TestContinueAfterAFailedNextNodeCheckRepeatsOnlyTheCheck(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpMaintain, ncn.OpReboot, ncn.OpRebuild} {
		rig.Subtest(t, string(op), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("mute", ncn.BeforeDisruption)
			p.addAction("flash", ncn.Drained)
			p.addCheck("osds", ncn.NextNode)
			p.setFailing("osds")
			rig.RequireFailedCheck(t, p.runJob(newSpec(op, worker)), "osds")

			p.stopFailing()
			p.takeRecorded()
			callsBefore := len(f.Calls())

			require.NoError(t, p.continueJob())

			require.Equal(t, []string{"osds"}, p.takeRecorded())
			require.Empty(t, f.Calls()[callsBefore:])
		})
	}
}
