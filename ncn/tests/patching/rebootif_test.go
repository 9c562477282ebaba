package patching_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestOnlyTheNodeThatNeedsItReboots(t *testing.T) {
	tests := map[string]struct {
		layout fakes.Layout
		hosts  []string
	}{
		"standalone": {twoHosts, []string{"host1", "host2"}},
		"masters":    {threeMasters, []string{"master2", "master3"}},
		"workers":    {threeWorkers, []string{"worker1", "worker2"}},
		"CSM":        {rig.SmallestCSM(), []string{"ncn-w001", "ncn-w002"}},
		"storage":    {rig.SmallestCSM(), []string{"ncn-s002", "ncn-s003"}},
	}
	for name, tt := range level.SampleNamed(t, tests, "standalone", "workers", "CSM") {
		rig.Subtest(t, name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, tt.hosts...)

			require.NoError(t, p.run())

			p.requireFinished(t, tt.hosts[0])
		})
	}
}

func TestStatusOfARebootSaysWhichHostsRebooted(t *testing.T) {
	for name, layout := range map[string]fakes.Layout{"by command": threeWorkers, "by BMC": threeMasters} {
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "worker1")
			p.spec = ncn.Spec{Op: ncn.OpReboot, Hosts: p.spec.Hosts}

			require.NoError(t, p.run())

			require.Equal(t, []string{"worker1"}, p.status().RebootedHosts())
		})
	}
}

func TestMasterIsNotRebootedIfAnotherHasDiedDuringThePatch(t *testing.T) {
	// The step boot-id is the last one before the reboot.
	for _, step := range []string{"action-patch", "boot-id"} {
		rig.Subtest(t, "after "+step, threeMasters, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "master2", "master3")
			f.After(step, f.Machine("master1").Crash)

			require.Error(t, p.run())

			require.Equal(t, []string{"patch master2"}, p.log)
			require.Equal(t, 1, f.Machine("master2").BootCount())
			require.Empty(t, p.status().RebootedHosts())
		})
	}
}

// notNeeded is an action that finds no updates.
type notNeeded struct{ ncn.Func }

func (notNeeded) Plan(context.Context, ncn.Task) (json.RawMessage, error) { return nil, ncn.NotNeeded }

func TestPatchedNodeIsTakenOutOnlyIfItAwaitsAReboot(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1", "host2")
		f.Site.Actions[0].Do = notNeeded{}
		p.requestReboot("host1")

		require.NoError(t, p.run())

		require.Equal(t, 2, f.Machine("host1").BootCount())
		require.True(t, p.status().Hosts[1].Idle)
	})
}

func TestBootedActionIsNotJudgedBeforeTheReboot(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Site.Actions[0].Do = notNeeded{}
		p.requestReboot("host1")
		p.addScript("warm", ncn.Booted)
		f.Site.Actions[1].Do = ncn.Script{Run: "warm", Check: "is-warm"}
		p.handle("action.warm.check", func(m *fakes.Machine, _ io.Writer) error {
			if isCold := m.BootCount() == 2 && p.count("warm host1") == 0; isCold {
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})

		require.NoError(t, p.run())

		require.Equal(t, []string{"warm host1"}, p.log)
	})
}

func TestCheckForRebootsApplies(t *testing.T) {
	for _, applies := range []ncn.Applies{ncn.Always, ncn.OnRequest} {
		rig.Subtest(t, string(applies), twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1", "host2")
			f.Site.Checks = []ncn.Check{{
				Name: "replica", Before: ncn.Disruption, Applies: applies, Ops: []ncn.Op{ncn.OpReboot},
				Run: func(context.Context, ncn.Task) error { return errors.New("the replica is behind") },
			}}
			if applies == ncn.OnRequest {
				p.spec.Checks = []ncn.Use{{Name: "replica"}}
			}

			require.ErrorContains(t, p.run(), "the replica is behind")

			require.Empty(t, p.log)
		})
	}
}

func TestProgramWithoutTheCheckForRebootsCannotRunTheJob(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addCheck(ncn.Disruption)
		f.Site.Checks[0].Ops = []ncn.Op{ncn.OpReboot}
		_, err := f.Jobs().Submit(t.Context(), p.spec, job.WithID(jobID))
		require.NoError(t, err)
		f.Site.Checks = nil

		require.ErrorIs(t, p.run(), lifecycle.NotFound)

		require.Empty(t, p.log)
	})
}

func TestConditionWithoutAResultFailsTheNode(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addLastingCondition()
		p.handle("condition.stale", func(*fakes.Machine, io.Writer) error { return &lifecycle.ExitError{Status: 2} })

		require.ErrorContains(t, p.run(), "returned no result")

		require.Equal(t, "reboot-if", p.status().Hosts[0].FailedStep)
		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}

// An update that arrives while the node is being verified belongs to the next job.
func TestConditionThatBeginsAfterTheDecisionDoesNotFailTheNode(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.newKernel = nil
		f.After("wait-healthy", func() { p.requestReboot("host1") })

		require.NoError(t, p.run())

		p.requireFinished(t)
	})
}

func TestBadRequestForAConditionalRebootChangesNothing(t *testing.T) {
	tests := map[string]func(*ncn.Spec){
		"unknown condition": func(s *ncn.Spec) { s.RebootIf = "reboot-wanted" },
		"no action":         func(s *ncn.Spec) { s.Actions = nil },
		"in a reboot":       func(s *ncn.Spec) { s.Op = ncn.OpReboot },
	}
	for name, change := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1")
			change(&p.spec)

			require.ErrorIs(t, p.run(), lifecycle.Invalid)

			require.Empty(t, f.Calls())
		})
	}
}

func TestConditionalRebootDoesNotEraseAnArmedCSMNode(t *testing.T) {
	rig.Run(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		f.Machine("ncn-w002").PutNetworkFirst()
		rig.ArmByHand(t, f.Cluster, "ncn-w002")
		f.Site = rig.PlainSite(f.Cluster)
		f.Site.Exec = f.Exec()
		p := newPatchRun(f, "ncn-w002")

		require.ErrorContains(t, p.run(), "this is a CSM node")

		require.Empty(t, p.log)
	})
}

func TestPreviewDoesNotPromiseTheReboot(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")

		preview, err := f.Jobs().Preview(t.Context(), p.spec)

		require.NoError(t, errors.Join(err, preview.Err()))
		verdicts := map[string]lifecycle.Outcome{}
		for _, s := range preview.Job.Hosts[0].Steps {
			verdicts[s.ID] = s.Outcome
		}
		require.Equal(t, lifecycle.OutcomeCheckedLater, verdicts["reboot"])
	})
}

func TestPreviewNamesTheServicesThatTheRebootWouldStop(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Machine("host1").SetUnit("nginx.service", fakes.Unit{Disabled: true})

		details, err := rig.ReadPreviewDetails(t.Context(), f.Site, p.spec)

		require.NoError(t, err)
		require.Equal(t, []string{"nginx.service"}, details.Nodes[0].NotEnabled)
	})
}

func TestTimerDoesNotRepeatARebootThatHasNotHelped(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addLastingCondition()
		timer := ncn.Timer{Site: f.Site, Spec: p.spec}
		_, err := timer.Run(t.Context())
		require.ErrorContains(t, err, "still holds")
		time.Sleep(24 * time.Hour)

		_, err = timer.Run(t.Context())

		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		require.Equal(t, 2, f.Machine("host1").BootCount())
	})
}

func TestWorkerIsNotDrainedForAnActionOfStandaloneHosts(t *testing.T) {
	for name, rebootIf := range map[string]string{"plain": "", "with RebootIf": ncn.RebootRequired} {
		rig.Subtest(t, name, fakes.Layout{Standalone: 1, Masters: 1, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1", "worker1")
			p.spec.RebootIf = rebootIf
			f.Site.Actions[0].Roles = []lifecycle.Role{ncn.Standalone}

			require.NoError(t, p.run())

			require.Equal(t, []string{"patch host1"}, p.log)
			for _, call := range f.Calls() {
				isForWorker := call.By.Target == "worker1"
				require.False(t, call.Writes && isForWorker, "%s in the step %s of worker1", call.Op, call.By.Step)
			}
		})
	}
}

func TestNodeIsNotRebootedIfItsCheckCouldNeverRun(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Site.Actions[0].Do = notNeeded{}
		p.requestReboot("host1")
		f.Site.Checks = []ncn.Check{{Name: "http", Script: "crul localhost"}}
		p.handle("check.http", func(*fakes.Machine, io.Writer) error { return &lifecycle.ExitError{Status: 127} })

		require.Error(t, p.run())

		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}

// A reboot would undo the action "warm", which only the failed job knows about.
func TestConditionalRebootDoesNotUndoTheActionOfAFailedJob(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addScript("warm", ncn.Booted)
		f.Site.Actions[1].Applies = ncn.OnRequest
		p.addCheck(ncn.Return)
		p.broken = "host1"
		require.Error(t, ncn.Maintain(t.Context(), f.Site.Host("host1"), ncn.WithAction("warm", nil)))
		p.broken = ""

		require.ErrorContains(t, p.run(), "warm")

		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}
