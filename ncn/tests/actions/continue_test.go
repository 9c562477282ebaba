package actions_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Each action fails once. No action that has succeeded is repeated, and the node boots once.
func TestContinueRepeatsOnlyTheFailedAction(t *testing.T) {
	type testCase struct {
		op             ncn.Op
		node           string
		wantGeneration int
		wantPowerOns   int
	}
	onWorker := []testCase{
		{op: ncn.OpMaintain, node: worker, wantGeneration: rig.NeverReinstalled, wantPowerOns: 0},
		{op: ncn.OpReboot, node: worker, wantGeneration: rig.NeverReinstalled, wantPowerOns: 1},
		{op: ncn.OpRebuild, node: worker, wantGeneration: rig.ReinstalledOnce, wantPowerOns: 1},
		{op: ncn.OpUpgrade, node: worker, wantGeneration: rig.ReinstalledOnce, wantPowerOns: 1},
	}
	onOtherRoles := []testCase{
		{op: ncn.OpReboot, node: master, wantGeneration: rig.NeverReinstalled, wantPowerOns: 1},
		{op: ncn.OpRebuild, node: master, wantGeneration: rig.ReinstalledOnce, wantPowerOns: 1},
		{op: ncn.OpReboot, node: storageNode, wantGeneration: rig.NeverReinstalled, wantPowerOns: 1},
		{op: ncn.OpRebuild, node: storageNode, wantGeneration: rig.ReinstalledOnce, wantPowerOns: 1},
	}
	wantAfterFailureIn := map[ncn.Phase]struct{ isOn, isCordoned bool }{
		ncn.BeforeJob:        {isOn: true},
		ncn.BeforeDisruption: {isOn: true},
		ncn.Drained:          {isOn: true, isCordoned: true},
		ncn.Off:              {isOn: false, isCordoned: true},
		ncn.Restored:         {isOn: true, isCordoned: true},
		ncn.Join:             {isOn: true, isCordoned: true},
		ncn.Booted:           {isOn: true, isCordoned: true},
		ncn.AfterJob:         {isOn: true},
	}

	for _, tt := range level.Sample(onWorker, slices.Concat(onWorker, onOtherRoles)) {
		phases := phasesOf(tt.op, tt.node)
		for i, failed := range phases {
			want := wantAfterFailureIn[failed]
			if tt.node != worker && !want.isCordoned {
				continue // the worker covers the phases before and after the disruption
			}

			name := fmt.Sprint(tt.op, " ", tt.node, " ", failed)
			rig.Subtest(t, name, layoutFor(tt.node), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				var actions []string
				for _, phase := range phases {
					p.addAction(string(phase), phase)
					actions = append(actions, string(phase))
				}
				wantFirst, wantContinued := actions[:i+1], actions[i:]
				if tt.node == storageNode && failed == ncn.Drained {
					// A storage node has no cordon, so it is in service again after this failure.
					wantContinued = append([]string{string(ncn.BeforeDisruption)}, wantContinued...)
				}

				p.setFailing(string(failed))
				require.ErrorIs(t, p.runJob(newSpec(tt.op, tt.node)), lifecycle.Denied)

				require.Equal(t, wantFirst, p.takeRecorded())
				require.Equal(t, want.isOn, p.isOn(tt.node), "the node is on")
				if _, exists := f.Kubernetes().Node(tt.node); exists {
					require.Equal(t, want.isCordoned, f.IsCordoned(tt.node), "the node is cordoned")
				}

				p.stopFailing()
				require.NoError(t, p.continueJob())

				require.Equal(t, wantContinued, p.takeRecorded())
				require.False(t, f.IsCordoned(tt.node))
				require.Equal(t, tt.wantGeneration, f.Machine(tt.node).Generation())
				require.Equal(t, tt.wantPowerOns, p.countPowerOns())
			})
		}
	}
}

// The owner dies before or after any durable write, and another owner finishes the job.
func TestOneShotActionsRunOnceAcrossKills(t *testing.T) {
	want := []string{
		"before-job",
		"drained ncn-w001",
		"booted ncn-w001",
		"drained ncn-w002",
		"booted ncn-w002",
		"after-job",
	}

	var writes int
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := submitJobWithOneShotActions(f)
		writes = p.executeUntilKilled(killPoint{})

		require.NoError(t, p.execute())
		require.Equal(t, want, p.takeRecorded())
		require.False(t, f.IsCordoned("ncn-w001"))
		require.False(t, f.IsCordoned("ncn-w002"))
	})
	require.Greater(t, writes, 30)

	for write := 1; write <= writes; write += level.Size(12, 3, 1) {
		for _, point := range []killPoint{{write: write, isBefore: true}, {write: write}} {
			rig.Subtest(t, point.String(), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := submitJobWithOneShotActions(f)
				p.executeUntilKilled(point)

				require.NoError(t, p.execute())

				require.Equal(t, want, p.takeRecorded())
				require.False(t, f.IsCordoned("ncn-w001"))
				require.False(t, f.IsCordoned("ncn-w002"))
			})
		}
	}
}

// submitJobWithOneShotActions submits a maintenance of two workers, whose actions record their
// phase and node.
func submitJobWithOneShotActions(f *rig.Fixture) *program {
	p := newProgram(f)
	oneShot := func(task ncn.Task) []lifecycle.Step {
		name := strings.TrimSpace(task.Name + " " + task.Node.Name)
		return []lifecycle.Step{{
			Effect: lifecycle.OneShot,
			Done:   func(context.Context) (bool, error) { return slices.Contains(p.recorded, name), nil },
			Do:     func(context.Context) error { return p.record(name) },
		}}
	}
	for _, phase := range []ncn.Phase{ncn.BeforeJob, ncn.Drained, ncn.Booted, ncn.AfterJob} {
		p.addAction(string(phase), phase).Do = ncn.Steps(oneShot)
	}

	p.submit(newSpec(ncn.OpMaintain, "ncn-w001", "ncn-w002"))
	return p
}

// killPoint is the moment before or after a journal write. The zero value is never reached.
type killPoint struct {
	write    int
	isBefore bool
}

func (k killPoint) String() string {
	if k.isBefore {
		return fmt.Sprint("before write ", k.write)
	}
	return fmt.Sprint("after write ", k.write)
}

// executeUntilKilled executes the job in another process, which dies at the kill point.
func (p *program) executeUntilKilled(point killPoint) (writes int) {
	ctx, die := context.WithCancel(p.T.Context())
	defer die()
	process := p.Journal().Process("first")
	site := *p.Site
	site.Journal = process

	var mu sync.Mutex
	p.Journal().OnAppend(func(isBefore bool, _ journal.Lease, _ journal.Record) error {
		mu.Lock()
		defer mu.Unlock()
		if isBefore {
			writes++
		}
		if writes == point.write && isBefore == point.isBefore {
			process.Kill()
			die()
		}
		return nil
	})
	defer p.Journal().OnAppend(nil)

	_ = job.New(process, ncn.Kind(&site)).Execute(ctx, jobID) // a dead process has no result
	return writes
}

func TestFuncIsCalledAgainAfterAnInterruption(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		p.addAction("flash", ncn.Drained).Do = ncn.Func(func(ctx context.Context, task ncn.Task) error {
			interrupt()
			return errors.Join(p.record(task.Name), ctx.Err())
		})
		p.submit(newSpec(ncn.OpMaintain, worker))

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(f.Jobs().Execute(ctx, jobID)))

		require.NoError(t, p.execute())
		require.Equal(t, []string{"flash", "flash"}, p.takeRecorded())
	})
}

// A step that has succeeded is repeated only if its result is outdated.
func TestStepsThatAContinuedJobRepeats(t *testing.T) {
	tests := map[string]struct {
		phase   ncn.Phase
		failsAt string // a built-in step; default: the action's last step
		want    string
	}{
		"within the action": {phase: ncn.Drained, want: "temporary last"},
		"the node was in service": {
			phase:   ncn.BeforeDisruption,
			failsAt: "drain",
			want:    "idempotent temporary last",
		},
		"the action was complete": {phase: ncn.Booted, failsAt: "check-validate", want: ""},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			temporary := p.step("temporary", lifecycle.Idempotent)
			temporary.Temporary = true
			p.addAction("a", tt.phase).Do = rig.FixedSteps([]lifecycle.Step{
				p.step("idempotent", lifecycle.Idempotent), p.step("one-shot", lifecycle.OneShot), temporary,
				p.step("last", lifecycle.Idempotent),
			})
			repair := p.stopFailing
			if tt.failsAt == "" {
				p.setFailing("last")
			} else {
				repair = rig.FailStep(p.Cluster, tt.failsAt, lifecycle.Denied)
			}

			require.Error(t, p.runJob(newSpec(ncn.OpReboot, worker)))
			require.Equal(t, []string{"idempotent", "one-shot", "temporary", "last"}, p.takeRecorded())

			repair()
			require.NoError(t, p.continueJob())

			require.Equal(t, tt.want, strings.Join(p.takeRecorded(), " "))
		})
	}
}

func TestBootedActionIsRepeatedAfterAnotherBoot(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("flash", ncn.Drained)
		p.addAction("mount", ncn.Booted)
		p.addCheck("health", ncn.Return)
		p.setFailing("health")
		rig.RequireFailedCheck(t, p.runJob(newSpec(ncn.OpReboot, worker)), "health")

		p.stopFailing()
		p.takeRecorded()
		p.crash(worker)

		require.NoError(t, p.continueJob())

		require.Equal(t, []string{"mount", "health"}, p.takeRecorded())
		require.False(t, f.IsCordoned(worker))
	})
}

// The second run boots the node again, and may end before the action.
func TestBootedActionRunsOnceAfterEachBootOfAJob(t *testing.T) {
	tests := map[string]func(*program) ncn.Work{
		"function":   func(p *program) ncn.Work { return ncn.Func(p.recordTask) },
		"script":     func(*program) ncn.Work { return ncn.Script{Run: "mount"} },
		"other node": func(*program) ncn.Work { return ncn.Script{Run: "mount", On: "ncn-w003"} },
	}

	for name, newWork := range tests {
		for _, failsAt := range []string{"configured", "check-validate"} {
			rig.Subtest(t, name+" "+failsAt, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				p.addAction("mount", ncn.Booted).Do = newWork(p)
				p.handleScript("action.mount", exitOK)
				rig.FailStep(p.Cluster, "check-validate", lifecycle.Denied)

				rig.RequireFailedCheck(t, p.runJob(newSpec(ncn.OpReboot, worker)), "validate")
				require.Len(t, p.takeRecorded(), 1)

				p.crash(worker)
				repair := rig.FailStep(p.Cluster, failsAt, lifecycle.Denied)
				require.ErrorContains(t, p.continueJob(), failsAt)

				repair()
				require.NoError(t, p.continueJob())
				require.Len(t, p.takeRecorded(), 1)
			})
		}
	}
}

// Once a run has started, it keeps an action's planned facts, even if Plan would now return others.
func TestStartedRunKeepsTheFactsOfItsAction(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		version := "1.10"
		p.addAction("flash", ncn.Drained).Do = rig.CustomWork{
			OnPlan: func(ncn.Task) (json.RawMessage, error) {
				if version == "" {
					return nil, ncn.NotNeeded
				}
				return json.RawMessage(`{ "v": ` + version + ` }`), nil
			},
			OnSteps: func(_ ncn.Task, facts json.RawMessage) (_, _ []lifecycle.Step) {
				do := func(context.Context) error { return p.record(string(facts)) }
				return []lifecycle.Step{{Effect: lifecycle.Idempotent, Args: facts, Do: do}}, nil
			},
		}

		const facts = `{"v":1.10}`
		p.setFailing(facts)
		p.submit(newSpec(ncn.OpMaintain, worker))
		p.executeUntil(lifecycle.EventResult, "drain")

		version = "" // from now on, Plan says that the action is not needed
		require.ErrorIs(t, p.execute(), lifecycle.Denied)

		p.stopFailing()
		require.NoError(t, p.continueJob())
		require.Equal(t, []string{facts, facts}, p.takeRecorded())
	})
}

// Final steps run in reverse order, and only for actions that have started.
func TestFinalSteps(t *testing.T) {
	tests := map[string]struct {
		wantErr                  error
		wantFirst, wantContinued string
	}{
		"nothing":    {wantFirst: "a b undo-b undo-a"},
		"a":          {wantErr: lifecycle.Denied, wantFirst: "a undo-a", wantContinued: "a b undo-b undo-a"},
		"b":          {wantErr: lifecycle.Denied, wantFirst: "a b undo-b undo-a", wantContinued: "b undo-b"},
		"undo-a":     {wantErr: lifecycle.Denied, wantFirst: "a b undo-b undo-a", wantContinued: "undo-a"},
		"disruption": {wantErr: lifecycle.Timeout, wantFirst: "", wantContinued: "a b undo-b undo-a"},
	}

	for failing, tt := range tests {
		rig.Subtest(t, failing+" fails", threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("a", ncn.Drained).Do = p.workWithFinalStep("a", "undo-a")
			p.addAction("b", ncn.Booted).Do = p.workWithFinalStep("b", "undo-b")
			p.addCheck("disruption", ncn.Disruption)
			takeSteps := func() string {
				isCheck := func(name string) bool { return name == "disruption" }
				return strings.Join(slices.DeleteFunc(p.takeRecorded(), isCheck), " ")
			}

			p.setFailing(failing)
			require.ErrorIs(t, p.runJob(newSpec(ncn.OpMaintain, worker)), tt.wantErr)
			require.Equal(t, tt.wantFirst, takeSteps())

			if tt.wantErr != nil {
				p.stopFailing()
				require.NoError(t, p.continueJob())
				require.Equal(t, tt.wantContinued, takeSteps())
			}
			require.False(t, f.IsCordoned(worker))
		})
	}
}

// workWithFinalStep returns work with one step and one final step, which record their IDs.
func (p *program) workWithFinalStep(step, final string) ncn.Work {
	return rig.FixedSteps([]lifecycle.Step{p.step(step, lifecycle.Idempotent)}, p.step(final, lifecycle.Idempotent))
}

func TestCancelRunsFinalStepsAndKeepsTheCordon(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("a", ncn.Drained).Do = p.workWithFinalStep("mute", "unmute")
		p.submit(newSpec(ncn.OpMaintain, worker))
		p.executeUntil(lifecycle.EventResult, "action-a/mute")

		require.NoError(t, f.Jobs().Cancel(t.Context(), jobID, "a mistake"))
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(p.execute()))

		require.Equal(t, []string{"mute", "unmute"}, p.takeRecorded())
		require.True(t, f.IsCordoned(worker))
	})
}

func TestContinueRunsAFinalStepThatHasFailed(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
		for _, phase := range []ncn.Phase{ncn.BeforeDisruption, ncn.Off, ncn.AfterJob} {
			rig.Subtest(t, fmt.Sprint(op, " ", phase), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				p.addAction("alerts", phase).Do = p.workWithFinalStep("mute", "unmute")

				p.setFailing("unmute")
				require.ErrorIs(t, p.runJob(newSpec(op, worker)), lifecycle.Denied)

				p.stopFailing()
				require.NoError(t, p.continueJob())

				require.Equal(t, []string{"mute", "unmute", "unmute"}, p.takeRecorded())
				require.Equal(t, 1, p.countPowerOns())
			})
		}
	}
}
