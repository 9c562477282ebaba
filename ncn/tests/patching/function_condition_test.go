package patching_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type conditionFunc = func(context.Context, ncn.Task) (bool, error)

// newFirmwareRun returns a patch run that reboots on the condition "outdated". That is a function,
// which holds on the first host until it has rebooted.
func newFirmwareRun(f *rig.Fixture, hosts ...string) *patchRun {
	p := newPatchRun(f, hosts...)
	p.newKernel = nil
	p.spec.RebootIf = "outdated"
	p.setCondition(func(_ context.Context, task ncn.Task) (bool, error) {
		return task.Node.Name == hosts[0] && f.Machine(hosts[0]).BootCount() == 1, nil
	})
	return p
}

func (p *patchRun) setCondition(run conditionFunc) {
	p.Site.Conditions = []ncn.Condition{{Name: "outdated", Run: run}}
}

// makeConditionalReboot turns the maintenance into a reboot with the same action and condition.
func (p *patchRun) makeConditionalReboot() {
	p.spec.Op, p.spec.If, p.spec.RebootIf = ncn.OpReboot, p.spec.RebootIf, ""
}

func TestFunctionDecidesWhichNodeReboots(t *testing.T) {
	rig.Subtest(t, "RebootIf", twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newFirmwareRun(f, "host1", "host2")

		require.NoError(t, p.run())

		p.requireFinished(t, "host1")
	})
	rig.Subtest(t, "through pods", threeWorkers, func(t *testing.T, f *rig.Fixture) {
		p := newFirmwareRun(f, "worker1", "worker2")
		f.Site.Exec, f.Site.Installer = f.ExecThroughPods(), nil

		require.NoError(t, p.run())

		p.requireFinished(t, "worker1")
	})
	rig.Subtest(t, "preview", twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newFirmwareRun(f, "host1", "host2")
		p.makeConditionalReboot()

		preview, err := f.Jobs().Preview(t.Context(), p.spec)

		require.NoError(t, err)
		require.NoError(t, preview.Err())
		require.Equal(t, []string{"host2"}, ncn.PreviewDetailsOf(preview).Skipped)
		require.Empty(t, f.Calls())
	})
	rig.Subtest(t, "in place of the built-in one, for a timer", twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newFirmwareRun(f, "host1", "host2")
		f.Site.Conditions[0].Name = ncn.RebootRequired
		p.requestReboot("host2")
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: p.spec.Hosts}}

		for range 2 {
			_, err := timer.Run(t.Context())
			require.NoError(t, err)
		}

		require.Equal(t, 2, f.Machine("host1").BootCount())
		require.Equal(t, 1, f.Machine("host2").BootCount())
	})
}

// This is the advice in the doc comment of NotNeeded.
func TestHowToLeaveANodeAlone(t *testing.T) {
	nothingToDo := ncn.Func(func(context.Context, ncn.Task) error { return ncn.NotNeeded })
	tests := map[string]struct {
		spec       ncn.Spec
		work       ncn.Work
		isTakenOut bool
		boots      int
	}{
		"reboot with If":        {ncn.Spec{Op: ncn.OpReboot, If: "outdated"}, nothingToDo, false, 1},
		"reboot with Plan":      {ncn.Spec{Op: ncn.OpReboot}, notNeeded{}, true, 2},
		"maintenance with If":   {ncn.Spec{Op: ncn.OpMaintain, If: "outdated"}, nothingToDo, false, 1},
		"maintenance with Plan": {ncn.Spec{Op: ncn.OpMaintain}, notNeeded{}, false, 1},
		"maintenance with Func": {ncn.Spec{Op: ncn.OpMaintain}, nothingToDo, true, 1},
		"RebootIf with Plan":    {ncn.Spec{Op: ncn.OpMaintain, RebootIf: "outdated"}, notNeeded{}, false, 1},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "worker1", "worker2")
			p.spec = tt.spec
			p.spec.Hosts, p.spec.Actions = []string{"worker2"}, []ncn.Use{{Name: "patch"}}
			f.Site.Actions[0].Do = tt.work

			require.NoError(t, p.run())

			require.Equal(t, tt.isTakenOut, len(f.Calls()) > 0, "whether anything was changed")
			require.Equal(t, tt.boots, f.Machine("worker2").BootCount())
		})
	}
}

func TestFunctionGetsItsTaskBeforeAndAfterTheReboot(t *testing.T) {
	tests := map[string]func(*patchRun){"RebootIf": func(*patchRun) {}, "If": (*patchRun).makeConditionalReboot}
	for name, change := range tests {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "host1")
			change(p)
			p.spec.Actions[0].Params = map[string]any{"version": "2.1"}
			var jobs []string
			p.setCondition(func(ctx context.Context, task ncn.Task) (bool, error) {
				jobs = append(jobs, task.Job)
				assert.Equal(t, "outdated", task.Name)
				assert.Equal(t, p.spec.Op, task.Op)
				assert.Equal(t, "host1", task.Host.Name)
				assert.Equal(t, "2.1", task.Spec.Actions[0].Params["version"])
				assert.NotNil(t, task.Site().Exec)
				return f.Machine(task.Node.Name).BootCount() == 1, task.CheckIdentity(ctx)
			})

			require.NoError(t, p.run())

			p.requireFinished(t, "host1")
			require.Equal(t, []string{jobID, jobID}, jobs[len(jobs)-2:])
		})
	}
}

// A timer also evaluates the condition outside a job, before it unlocks a node that has failed.
func TestFunctionGetsTheSameNumbersFromATimerAsFromAJob(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newFirmwareRun(f, "host1")
		p.makeConditionalReboot()
		p.spec.Actions[0].Params = map[string]any{"build": 42}
		p.setCondition(func(_ context.Context, task ncn.Task) (bool, error) {
			return task.Spec.Actions[0].Params["build"] == json.Number("42"), nil
		})
		timer := ncn.Timer{Site: f.Site, Spec: p.spec}
		_, err := timer.Run(t.Context())
		require.ErrorContains(t, err, "still holds after the reboot")

		_, err = timer.Run(t.Context())

		require.ErrorAs(t, err, new(*ncn.TimerBlockedError))
		require.Equal(t, 2, f.Machine("host1").BootCount(), "a reboot that has not helped is not repeated")
	})
}

func TestErrorOfAFunctionIsNeitherYesNorNo(t *testing.T) {
	const password = "correct-horse"
	returning := func(holds bool, err error) conditionFunc {
		return func(context.Context, ncn.Task) (bool, error) { return holds, err }
	}
	tests := map[string]struct {
		run  conditionFunc
		kind lifecycle.Kind
		text string
	}{
		"with yes":      {returning(true, errors.New("no version")), lifecycle.Precondition, "no version"},
		"with no":       {returning(false, errors.New("no version")), lifecycle.Precondition, "no version"},
		"NotNeeded":     {returning(false, ncn.NotNeeded), lifecycle.Precondition, "not needed"},
		"Canceled":      {returning(false, context.Canceled), lifecycle.Precondition, "canceled"},
		"exit status 1": {returning(false, &lifecycle.ExitError{Status: 1}), lifecycle.Precondition, "status 1"},
		"secret": {
			returning(true, lifecycle.Denied.Errorf("%v is wrong", lifecycle.NewSecret(password))),
			lifecycle.Denied, "is wrong",
		},
		"panic": {
			func(context.Context, ncn.Task) (bool, error) { panic("oops") },
			lifecycle.Precondition, "panicked: oops",
		},
		"timeout": {
			func(ctx context.Context, _ ncn.Task) (bool, error) { <-ctx.Done(); return false, ctx.Err() },
			lifecycle.Unavailable, "no response within 2m",
		},
	}
	for name, tt := range tests {
		rig.Subtest(t, name+" in If", twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "host1")
			p.makeConditionalReboot()
			p.setCondition(tt.run)

			err := p.run()

			require.ErrorContains(t, err, "the condition outdated returned no result")
			require.ErrorContains(t, err, tt.text)
			require.ErrorIs(t, err, tt.kind)
			require.NotContains(t, fmt.Sprintf("%+v", err), password)
			require.Empty(t, f.Calls())
		})
		rig.Subtest(t, name+" in RebootIf", twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "host1")
			repaired := f.Site.Conditions
			p.setCondition(tt.run)

			require.ErrorContains(t, p.run(), tt.text)
			require.Equal(t, "reboot-if", p.status().Hosts[0].FailedStep)
			require.Equal(t, 1, f.Machine("host1").BootCount())

			f.Site.Conditions = repaired
			require.NoError(t, p.run())
			p.requireFinished(t, "host1")
		})
	}
}

func TestFunctionIsPolledAfterTheReboot(t *testing.T) {
	// afterBoot answers once the node has rebooted. polls counts from 1.
	setUp := func(f *rig.Fixture, afterBoot func(polls int) (bool, error)) *patchRun {
		p := newFirmwareRun(f, "host1", "host2")
		polls := 0
		p.setCondition(func(_ context.Context, task ncn.Task) (bool, error) {
			if f.Machine(task.Node.Name).BootCount() == 1 {
				return task.Node.Name == "host1", nil
			}
			polls++
			return afterBoot(polls)
		})
		return p
	}

	rig.Subtest(t, "the BMC is slow to report the version", twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := setUp(f, func(polls int) (bool, error) {
			if polls == 1 {
				return false, errors.New("the BMC is restarting")
			}
			return polls < 4, nil
		})

		require.NoError(t, p.run())

		p.requireFinished(t, "host1")
	})

	failures := map[string]struct {
		afterBoot func(int) (bool, error)
		waits     bool
	}{
		"still holds": {func(int) (bool, error) { return true, nil }, true},
		"error":       {func(int) (bool, error) { return false, errors.New("no version") }, true},
		"Permanent":   {func(int) (bool, error) { return false, ncn.Permanent(errors.New("bad image")) }, false},
		"panic":       {func(int) (bool, error) { panic("oops") }, false},
	}
	for name, tt := range failures {
		rig.Subtest(t, name, twoHosts, func(t *testing.T, f *rig.Fixture) {
			var first, last time.Time
			p := setUp(f, func(polls int) (bool, error) {
				last = time.Now()
				if polls == 1 {
					first = last
				}
				return tt.afterBoot(polls)
			})

			rig.RequireFailedCheck(t, p.run(), "condition")

			require.Equal(t, tt.waits, last.Sub(first) > 9*time.Minute)
			require.Equal(t, []string{"patch host1"}, p.log, "the job halts")
			require.Equal(t, 2, f.Machine("host1").BootCount())
		})
	}
}

// A function can answer from the BMC alone. Without a condition, the reboot would turn the node on.
func TestFunctionDoesNotDecideForANodeThatIsOff(t *testing.T) {
	for name, holds := range map[string]bool{"yes": true, "no": false} {
		rig.Subtest(t, name, threeMasters, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "worker1")
			p.makeConditionalReboot()
			p.setCondition(func(context.Context, ncn.Task) (bool, error) { return holds, nil })
			f.RunAll("worker1", ncn.OpDrain, ncn.OpPowerOff)

			require.ErrorContains(t, p.run(), "returned no result")

			require.Equal(t, 1, f.Machine("worker1").BootCount())
		})
	}
}

func TestBadConditionChangesNothing(t *testing.T) {
	holds := func(context.Context, ncn.Task) (bool, error) { return true, nil }
	tests := map[string]struct {
		condition ncn.Condition
		text      string
	}{
		"both":    {ncn.Condition{Name: "outdated", Script: "true", Run: holds}, "either a script or a function"},
		"neither": {ncn.Condition{Name: "outdated", Script: " \n"}, "either a script or a function"},
		"missing": {ncn.Condition{Name: "other", Run: holds}, "it has: reboot-required, other"},
	}
	for name, tt := range tests {
		rig.Subtest(t, name+" at submission", twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "host1")
			f.Site.Conditions = []ncn.Condition{tt.condition}

			_, err := f.Jobs().Submit(t.Context(), p.spec)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tt.text)
		})
		rig.Subtest(t, name+" in the program that takes over", twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newFirmwareRun(f, "host1")
			_, err := f.Jobs().Submit(t.Context(), p.spec, job.WithID(jobID))
			require.NoError(t, err)
			correct := f.Site.Conditions
			f.Site.Conditions = []ncn.Condition{tt.condition}

			require.ErrorContains(t, f.Jobs().Execute(t.Context(), jobID), tt.text)
			require.Empty(t, f.Calls())

			f.Site.Conditions = correct
			require.NoError(t, p.run())
			p.requireFinished(t, "host1")
		})
	}
}
