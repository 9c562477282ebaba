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
	tests := []struct {
		op   ncn.Op
		node string
	}{
		{ncn.OpMaintain, worker},
		{ncn.OpReboot, worker},
		{ncn.OpRebuild, worker},
		{ncn.OpUpgrade, worker},
		{ncn.OpReboot, master},
		{ncn.OpRebuild, master},
		{ncn.OpReboot, storageNode},
		{ncn.OpRebuild, storageNode},
	}

	for _, tt := range tests {
		if level.IsQuick() && tt.node != worker {
			continue
		}

		phases := phasesOf(tt.op, tt.node)
		for i, failed := range phases {
			disruptedPhases := []ncn.Phase{ncn.Drained, ncn.Off, ncn.Restored, ncn.Join, ncn.Booted}
			isDuringDisruption := slices.Contains(disruptedPhases, failed)
			if tt.node != worker && !isDuringDisruption {
				continue
			}
			name := fmt.Sprint(tt.op, " ", tt.node, " ", failed)
			rig.Subtest(t, name, layoutFor(tt.node), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				var names []string
				for _, phase := range phases {
					names = append(names, p.addAction(string(phase), phase).Name)
				}
				p.setFailing(string(failed))

				require.ErrorIs(t, p.runJob(newSpec(tt.op, tt.node)), lifecycle.Denied)

				require.Equal(t, names[:i+1], p.takeRecorded())
				require.Equal(t, failed != ncn.Off, p.isOn(tt.node), "the node is on")
				if _, exists := f.Kubernetes().Node(tt.node); exists {
					require.Equal(t, isDuringDisruption, f.IsCordoned(tt.node), "the node is cordoned")
				}

				p.stopFailing()
				require.NoError(t, p.continueJob())
				if tt.node == storageNode && failed == ncn.Drained {
					i-- // without a cordon, the node was in service again, so BeforeDisruption repeats
				}
				require.Equal(t, names[i:], p.takeRecorded())
				require.False(t, f.IsCordoned(tt.node))
				require.Equal(t, tt.op.Rebuilds(), f.Machine(tt.node).Generation() == 2)
				require.Equal(t, tt.op != ncn.OpMaintain, p.countPowerOns() == 1)
			})
		}
	}
}

// The owner dies before or after any durable write.
func TestOneShotActionsRunOnceAcrossKills(t *testing.T) {
	want := []string{
		"before-job",
		"drained ncn-w001",
		"booted ncn-w001",
		"drained ncn-w002",
		"booted ncn-w002",
		"after-job",
	}
	// killAtWrite kills the owner at that write (0 is never), and lets another owner finish the
	// job.
	killAtWrite := func(t *testing.T, kill int, before bool) (writes int) {
		rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			once := func(task ncn.Task) []lifecycle.Step {
				name := strings.TrimSpace(task.Name + " " + task.Node.Name)
				return []lifecycle.Step{{
					Effect: lifecycle.OneShot,
					Done:   func(context.Context) (bool, error) { return slices.Contains(p.recorded, name), nil },
					Do:     func(context.Context) error { return p.record(name) },
				}}
			}
			for _, phase := range []ncn.Phase{ncn.BeforeJob, ncn.Drained, ncn.Booted, ncn.AfterJob} {
				p.addAction(string(phase), phase).Do = ncn.Steps(once)
			}
			p.submit(newSpec(ncn.OpMaintain, "ncn-w001", "ncn-w002"))

			ctx, die := context.WithCancel(t.Context())
			defer die()
			first := f.Journal().Process("first")
			site := *f.Site
			site.Journal = first
			var mu sync.Mutex
			f.Journal().OnAppend(func(isBefore bool, _ journal.Lease, _ journal.Record) error {
				mu.Lock()
				defer mu.Unlock()
				if isBefore {
					writes++
				}
				if writes == kill && isBefore == before {
					first.Kill()
					die()
				}
				return nil
			})

			_ = job.New(first, ncn.Kind(&site)).Execute(ctx, jobID)
			f.Journal().OnAppend(nil)

			require.NoError(t, p.execute())
			require.Equal(t, want, p.takeRecorded())
			require.False(t, f.IsCordoned("ncn-w001") || f.IsCordoned("ncn-w002"))
		})
		return writes
	}

	const beforeWrite, afterWrite = true, false
	total := killAtWrite(t, 0, beforeWrite)
	require.Greater(t, total, 30)
	stride := level.Size(12, 3, 1)
	for kill := 1; kill <= total; kill += stride {
		t.Run(fmt.Sprint("before write ", kill), func(t *testing.T) { killAtWrite(t, kill, beforeWrite) })
		t.Run(fmt.Sprint("after write ", kill), func(t *testing.T) { killAtWrite(t, kill, afterWrite) })
	}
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
			if tt.failsAt == "" {
				p.setFailing("last")
			} else {
				p.failStep(tt.failsAt)
			}

			require.Error(t, p.runJob(newSpec(ncn.OpReboot, worker)))
			require.Len(t, p.takeRecorded(), 4)

			p.stopFailing()
			f.OnCall(nil, nil)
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
		require.Error(t, p.runJob(newSpec(ncn.OpReboot, worker)))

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
	tests := map[string]ncn.Work{
		"function": nil, "script": ncn.Script{Run: "mount"}, "other node": ncn.Script{Run: "mount", On: "ncn-w003"},
	}

	for name, work := range tests {
		for _, failsAt := range []string{"configured", "check-validate"} {
			rig.Subtest(t, name+" "+failsAt, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				if action := p.addAction("mount", ncn.Booted); work != nil {
					action.Do = work
				}
				p.handleScript("action.mount", exitOK)
				p.failStep("check-validate")

				require.Error(t, p.runJob(newSpec(ncn.OpReboot, worker)))
				require.Len(t, p.takeRecorded(), 1)

				p.crash(worker)
				repair := p.failStep(failsAt)
				require.ErrorContains(t, p.continueJob(), failsAt)
				repair()
				require.NoError(t, p.continueJob())
				require.Len(t, p.takeRecorded(), 1)
			})
		}
	}
}

// Once a run has started, it keeps an action's planned facts, even if Plan would now return others.
func TestBegunActionKeepsItsFacts(t *testing.T) {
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
	tests := []struct{ failing, wantFirst, wantContinued string }{
		{wantFirst: "a b undo-b undo-a", wantContinued: ""},
		{failing: "a", wantFirst: "a undo-a", wantContinued: "a b undo-b undo-a"},
		{failing: "b", wantFirst: "a b undo-b undo-a", wantContinued: "b undo-b"},
		{failing: "undo-a", wantFirst: "a b undo-b undo-a", wantContinued: "undo-a"},
		{failing: "disruption", wantFirst: "", wantContinued: "a b undo-b undo-a"},
	}

	for _, tt := range tests {
		rig.Subtest(t, "failing: "+tt.failing, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			for i, name := range []string{"a", "b"} {
				p.addAction(name, []ncn.Phase{ncn.Drained, ncn.Booted}[i]).Do = rig.FixedSteps(
					[]lifecycle.Step{p.step(name, lifecycle.Idempotent)}, p.step("undo-"+name, lifecycle.Idempotent))
			}
			p.addCheck("disruption", ncn.Disruption)
			takeSteps := func() string {
				isCheck := func(name string) bool { return name == "disruption" }
				return strings.Join(slices.DeleteFunc(p.takeRecorded(), isCheck), " ")
			}

			p.setFailing(tt.failing)
			err := p.runJob(newSpec(ncn.OpMaintain, worker))
			require.Equal(t, tt.failing == "", err == nil, "%v", err)
			require.Equal(t, tt.wantFirst, takeSteps())

			if err != nil {
				p.stopFailing()
				require.NoError(t, p.continueJob())
				require.Equal(t, tt.wantContinued, takeSteps())
			}
			require.False(t, f.IsCordoned(worker))
		})
	}
}

func TestCancelRunsFinalStepsAndKeepsTheCordon(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("a", ncn.Drained).Do = rig.FixedSteps(
			[]lifecycle.Step{p.step("mute", lifecycle.Idempotent)}, p.step("unmute", lifecycle.Idempotent))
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
				p.addAction("alerts", phase).Do = rig.FixedSteps(
					[]lifecycle.Step{p.step("mute", lifecycle.Idempotent)}, p.step("unmute", lifecycle.Idempotent))

				p.setFailing("unmute")
				require.Error(t, p.runJob(newSpec(op, worker)))

				p.stopFailing()
				require.NoError(t, p.continueJob())

				require.Equal(t, []string{"mute", "unmute", "unmute"}, p.takeRecorded())
				require.Equal(t, 1, p.countPowerOns())
			})
		}
	}
}
