package actions_test

import (
	"context"
	"errors"
	"fmt"
	"io"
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
	for name, tt := range map[string]struct {
		timeout, passesAfter, waits time.Duration
		want                        error
	}{
		"passes":          {0, 9 * time.Minute, 9 * time.Minute, nil},
		"default timeout": {0, time.Hour, 10 * time.Minute, lifecycle.Timeout},
		"long timeout":    {2 * time.Hour, time.Hour, time.Hour, nil},
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			var asked []time.Time
			w.site.Checks = []ncn.Check{{Name: "ecc", Timeout: tt.timeout, Run: func(context.Context, ncn.Task) error {
				asked = append(asked, time.Now())
				if time.Since(asked[0]) < tt.passesAfter {
					return errors.New("memory errors")
				}
				return nil
			}}}
			w.site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventWait && e.Step == "check-ecc" {
					_ = w.note(e.Detail)
				}
			}
			err := ncn.Reboot(t.Context(), w.host(ownWorker))
			require.ErrorIs(t, err, tt.want)
			require.InDelta(t, tt.waits, asked[len(asked)-1].Sub(asked[0]), float64(time.Minute))
			require.Contains(t, strings.Join(w.takeNotes(), "\n"), "memory errors")
			if err != nil {
				require.ErrorContains(t, err, "memory errors")
			}
		})
	}
}

func TestFailedCheckAtEachMoment(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpMaintain, ncn.OpReboot, ncn.OpRebuild} {
		for _, stage := range op.CheckStages() {
			ownCase(t, fmt.Sprint(op, " ", stage), ownWorker, func(t *testing.T, w *ownWorld) {
				w.addAction("flash", ncn.Drained)
				w.addCheck("health", stage)
				w.setFailing("health")
				kind := lifecycle.Timeout
				if stage == ncn.Planning {
					kind = lifecycle.Denied
				}
				require.ErrorIs(t, w.run(ownSpec(op, ownWorker)), kind)
				notes := w.takeNotes()
				require.Equal(t, stage == ncn.Return || stage == ncn.NextNode, slices.Contains(notes, "flash"))
				require.Equal(t, stage == ncn.Return, w.isCordoned(ownWorker))

				require.ErrorIs(t, w.continueJob(), kind, "the check is asked again")
				require.Equal(t, stage == ncn.Return, w.isCordoned(ownWorker))

				w.setFailing()
				require.NoError(t, w.continueJob())
				notes = slices.DeleteFunc(append(notes, w.takeNotes()...), func(s string) bool { return s != "flash" })
				require.Len(t, notes, 1)
				require.False(t, w.isCordoned(ownWorker))
				require.Equal(t, op != ncn.OpMaintain, w.countPowerOns() == 1)
			})
		}
	}
}

func TestOnlyACheckBeforeTheNextNodeIgnoresTheBudget(t *testing.T) {
	for stage, want := range map[ncn.CheckStage]job.HostState{ncn.Disruption: job.HostDone, ncn.NextNode: job.HostWaiting} {
		ownCase(t, string(stage), ownWorker, func(t *testing.T, w *ownWorld) {
			w.addCheck("osds", stage).Run = func(_ context.Context, task ncn.Task) error { return w.note(task.Node.Name) }
			w.setFailing("ncn-w001")
			spec := ownSpec(ncn.OpReboot, "ncn-w001", "ncn-w002")
			spec.Policy = ownPolicyWithBudget(5)
			err := w.run(spec)
			require.Equal(t, stage == ncn.NextNode, lifecycle.StateOf(err) == lifecycle.StateFailed, "%v", err)
			status, err := w.jobs().Get(t.Context(), ownJob)
			require.NoError(t, err)
			require.Equal(t, want, status.Hosts[1].State)
			require.False(t, w.isCordoned("ncn-w001"))
		})
	}
}

// A check has passed, the owner is interrupted, and the node's health changes meanwhile.
func TestCheckIsAskedAgainAfterAnInterruption(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
		for _, stage := range []ncn.CheckStage{ncn.Disruption, ncn.Return} {
			ownCase(t, fmt.Sprint(op, " ", stage), ownWorker, func(t *testing.T, w *ownWorld) {
				w.addCheck("health", stage)
				w.submit(ownSpec(op, ownWorker))
				w.executeUntil(lifecycle.EventResult, "check-health")
				w.setFailing("health")
				require.ErrorIs(t, w.execute(), lifecycle.Timeout)
				require.Equal(t, stage == ncn.Return, w.isCordoned(ownWorker))
				require.Equal(t, stage == ncn.Return, w.countPowerOns() == 1)
			})
		}
	}
}

func TestCancelEndsTheWaitForACheck(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		var canceled time.Time
		check := w.addCheck("health", ncn.Return)
		check.Timeout = time.Hour
		check.Run = func(ctx context.Context, _ ncn.Task) error {
			if canceled.IsZero() {
				canceled = time.Now()
				_ = w.jobs().Cancel(ctx, ownJob, "hopeless")
			}
			return errors.New("memory errors")
		}
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(w.run(ownSpec(ncn.OpReboot, ownWorker))))
		require.Less(t, time.Since(canceled), 5*time.Minute)
		require.True(t, w.isCordoned(ownWorker))
	})
}

func TestSelectionOfChecks(t *testing.T) {
	for name, tt := range map[string]struct {
		opts []ncn.Option
		want string
	}{
		"default": {nil, "always"},
		"named":   {[]ncn.Option{ncn.Spec{Checks: []ncn.Use{{Name: "named"}}}}, "always named"},
		"waived":  {[]ncn.Option{ncn.Waive("always", "known")}, ""},
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			w.addCheck("named", "").Applies = ncn.OnRequest
			w.addCheck("always", "")
			w.addCheck("masters", "").Roles = []lifecycle.Role{lifecycle.Master}
			w.addCheck("rebuilds", "").Ops = []ncn.Op{ncn.OpRebuild}
			require.NoError(t, ncn.Reboot(t.Context(), w.host(ownWorker), tt.opts...))
			require.Equal(t, tt.want, strings.Join(w.takeNotes(), " "))
		})
	}
}

func TestGatesAskTheChecks(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		w.addCheck("quiet", ncn.Disruption)
		w.addCheck("health", ncn.Return)
		w.setFailing("quiet")
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), w.host(ownWorker)), lifecycle.Denied)
		require.NoError(t, ncn.CheckHealthy(t.Context(), w.host(ownWorker)))
		dryRun, err := w.jobs().Preview(t.Context(), ownSpec(ncn.OpReboot, ownWorker))
		require.NoError(t, err)
		require.ErrorContains(t, dryRun.Err(), "quiet")

		w.setFailing("health")
		require.ErrorIs(t, ncn.CheckHealthy(t.Context(), w.host(ownWorker)), lifecycle.Denied)

		for i := range w.site.Checks {
			w.site.Checks[i].Run = func(context.Context, ncn.Task) error { return errors.New("an alert fires") }
		}
		require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), w.host(ownWorker)), lifecycle.Precondition)
		require.ErrorIs(t, ncn.CheckHealthy(t.Context(), w.host(ownWorker)), lifecycle.Precondition)
		require.Empty(t, w.Calls())
	})
}

// handleScript makes a fake command note its machine and its input, and end with a status.
func (w *ownWorld) handleScript(command string, status func() int) {
	w.HandleCommand(command, func(m *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
		_ = w.note(command + " on " + m.Name() + ": " + strings.Join(args, " "))
		if s := status(); s != 0 {
			return &lifecycle.ExitError{Status: s}
		}
		return nil
	})
}

func ownStatus(status int) func() int { return func() int { return status } }

func TestCheckScript(t *testing.T) {
	for name, tt := range map[string]struct {
		on, runsOn string
		status     int
		want       error
	}{
		"passes":          {"", "ncn-w001", 0, nil},
		"on another node": {"ncn-w003", "ncn-w003", 0, nil},
		"fails":           {"", "ncn-w001", 1, lifecycle.Timeout},
		"missing program": {"", "ncn-w001", 127, lifecycle.Invalid},
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			w.site.Checks = []ncn.Check{{Name: "gpu", Script: "nvidia-smi", On: tt.on, Timeout: time.Minute}}
			w.handleScript("check.gpu", ownStatus(tt.status))
			gpu := ncn.Use{Name: "gpu", Params: map[string]any{"count": 4}}
			err := ncn.Reboot(t.Context(), w.host(ownWorker), ncn.Spec{Checks: []ncn.Use{gpu}})
			require.ErrorIs(t, err, tt.want)
			require.Equal(
				t,
				[]string{"check.gpu on " + tt.runsOn + ": ncn-w001 count=4"},
				slices.Compact(w.takeNotes()),
			)
			require.Equal(t, tt.status == 1, w.isCordoned(ownWorker))
			require.Equal(t, tt.status == 127, len(w.Calls()) == 0, "refused")
		})
	}
}

func TestCheckScriptOnTheController(t *testing.T) {
	for script, want := range map[string]error{
		`read -r line && [ "$NODE $line" = "ncn-w001 count=4" ]`: nil,
		`echo 3 of 4 GPUs; exit 1`:                               lifecycle.Timeout,
	} {
		ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
			w.site.ControllerExec = nil // run real processes
			w.site.Checks = []ncn.Check{{Name: "gpu", Script: script, On: ncn.Controller, Timeout: time.Minute}}
			gpu := ncn.Use{Name: "gpu", Params: map[string]any{"count": 4}}
			err := ncn.Reboot(t.Context(), w.host(ownWorker), ncn.Spec{Checks: []ncn.Use{gpu}})
			require.ErrorIs(t, err, want)
			if want != nil {
				require.ErrorContains(t, err, "3 of 4 GPUs")
			}
		})
	}
}

func (w *ownWorld) removeCSM() {
	w.site = &ncn.Site{Inventory: w.Cluster, Exec: w.Exec(), Kube: w.Kube(), Power: w.Power(), Journal: w.Journal()}
}

func TestRebootWithoutBSSAsksChecks(t *testing.T) {
	for name, makeUnhealthy := range map[string]func(*ownWorld){
		"goss": func(w *ownWorld) {
			w.site.Platform.Tests = w.Site().Platform.Tests
			rig.FailTestDuringDisruption(w.Cluster, ownWorker, "the fabric is up")
		},
		"own check": func(w *ownWorld) { w.setFailing(w.addCheck("fabric", ncn.Return).Name) },
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			w.removeCSM()
			makeUnhealthy(w)
			require.ErrorContains(t, ncn.Reboot(t.Context(), w.host(ownWorker)), "fabric")
			require.True(t, w.isCordoned(ownWorker))
		})
	}
}

func TestRebootWithoutBSSChecksBMCBeforeDrain(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		w.removeCSM()
		w.Fail(fakes.PowerState.On(ownWorker), lifecycle.Unauthenticated)
		w.requireRefused(ncn.Reboot(t.Context(), w.host(ownWorker)), lifecycle.Unauthenticated)
	})
}

// The node is the only one that serves the root file systems of the compute nodes.
func TestEveryDisruptionAsksForOtherDVSAndISCSIServers(t *testing.T) {
	for name, serve := range map[string]func(*fakes.Cluster, ...string){
		"DVS":   func(c *fakes.Cluster, workers ...string) { fakeaccess.ClusterOf(c).EnableDVSProjection(workers...) },
		"iSCSI": (*fakes.Cluster).EnableISCSIProjection,
	} {
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpPowerOff, ncn.OpPowerCycle, ncn.OpMaintain} {
			ownCase(t, name+" "+string(op), ownWorker, func(t *testing.T, w *ownWorld) {
				serve(w.Cluster, ownWorker)
				if op == ncn.OpPowerOff || op == ncn.OpPowerCycle {
					require.NoError(t, ncn.Drain(t.Context(), w.host(ownWorker)))
					time.Sleep(10 * time.Minute)
				}
				boot := w.Machine(ownWorker).BootID()
				require.ErrorContains(t, w.run(ownSpec(op, ownWorker)), name)
				require.True(t, w.Machine(ownWorker).IsUp())
				require.Equal(t, boot, w.Machine(ownWorker).BootID())
			})
		}
	}
}

func TestContinueAfterACheckBeforeTheNextNodeTakesNothingOut(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpMaintain, ncn.OpReboot, ncn.OpRebuild} {
		ownCase(t, string(op), ownWorker, func(t *testing.T, w *ownWorld) {
			w.addAction("mute", ncn.BeforeDisruption)
			w.addAction("flash", ncn.Drained)
			w.addCheck("osds", ncn.NextNode)
			w.setFailing("osds")
			require.Error(t, w.run(ownSpec(op, ownWorker)))
			w.setFailing()
			w.takeNotes()
			callsBefore := len(w.Calls())
			require.NoError(t, w.continueJob())
			require.Equal(t, []string{"osds"}, w.takeNotes())
			require.Empty(t, w.Calls()[callsBefore:])
		})
	}
}
