package calls_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// versionedJob is the rebuild "j", which different versions of a program execute in turn.
type versionedJob struct {
	*rig.Fixture
	spec  ncn.Spec
	phase ncn.Phase // of the program's action
	ran   []string  // the steps of that action that have run
}

func newVersionedJob(f *rig.Fixture, node string) *versionedJob {
	return &versionedJob{Fixture: f, spec: rig.RebuildSpec(node), phase: ncn.Booted}
}

// listedSteps is the work of an action. Its steps "undo…" are final, and "flash…" are one-shot.
type listedSteps struct {
	ran *[]string
	ids []string
}

func (listedSteps) Plan(context.Context, ncn.Task) (json.RawMessage, error) { return nil, nil }

func (l listedSteps) Steps(ncn.Task, json.RawMessage) (steps, final []lifecycle.Step) {
	for _, id := range l.ids {
		s := lifecycle.Step{ID: id, Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			*l.ran = append(*l.ran, id)
			if id == "fail" {
				return lifecycle.Denied
			}
			return nil
		}}

		switch {
		case id == "panic":
			panic("the facts have an older form")
		case strings.HasPrefix(id, "undo"):
			final = append(final, s)
			continue
		case strings.HasPrefix(id, "flash"):
			s.Effect = lifecycle.OneShot
		}
		steps = append(steps, s)
	}
	return steps, final
}

// programWithAction returns a version of the program whose action has these space-separated steps.
func (j *versionedJob) programWithAction(action, steps string) *job.Service {
	site := j.Cluster.Site()
	site.Actions = []ncn.Action{
		{Name: action, Phase: j.phase, Applies: ncn.Always, Do: listedSteps{&j.ran, strings.Fields(steps)}},
	}
	return job.New(site.Journal, ncn.Kind(site))
}

// interruptAt starts the job in a program that exits at the step.
func (j *versionedJob) interruptAt(step string, jobs *job.Service) {
	ctx, stop := context.WithCancel(j.T.Context())
	defer stop()
	err := jobs.With(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Step == step {
			stop()
		}
	})).Run(ctx, j.spec, job.WithID("j"))
	require.Equal(j.T, lifecycle.StateOpen, lifecycle.StateOf(err), err)
}

// cancel cancels the job, and requires that its node ends up disarmed.
func (j *versionedJob) cancel(jobs *job.Service) {
	require.NoError(j.T, jobs.Cancel(j.T.Context(), "j", "new version"))
	err := jobs.Execute(j.T.Context(), "j")
	require.Equal(j.T, lifecycle.StateCanceled, lifecycle.StateOf(err), err)

	states, err := j.Cluster.Site().NodeStates(j.T.Context(), j.spec.Hosts...)
	require.NoError(j.T, err)
	require.False(j.T, states[0].Armed)
}

// finish executes the rest of the job, and requires that its node was reinstalled exactly once.
func (j *versionedJob) finish(jobs *job.Service) {
	require.NoError(j.T, jobs.CheckCanExecute(j.T.Context(), "j"))
	require.NoError(j.T, jobs.Execute(j.T.Context(), "j"))
	require.Equal(j.T, rig.ReinstalledOnce, j.Machine(j.spec.Hosts[0]).Generation())
}

func TestJobCanBeCanceledAfterAnActionGainedAStep(t *testing.T) {
	tests := map[string]struct {
		steps   string
		wantErr error
	}{
		"one more step":         {steps: "sysctl limits"},
		"the new action panics": {steps: "panic", wantErr: lifecycle.Internal},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			j := newVersionedJob(f, "ncn-w002")
			j.interruptAt("boot", j.programWithAction("tune", "sysctl"))
			jobs := j.programWithAction("tune", tt.steps)

			require.ErrorIs(t, jobs.CheckCanExecute(t.Context(), "j"), tt.wantErr)
			j.cancel(jobs)

			require.Empty(t, j.ran)
		})
	}
}

func TestCheckCanExecuteAgreesWithExecute(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		j := newVersionedJob(f, "ncn-w002")
		// Only the run records an action that the owner adds to the job of another program.
		plain := f.Jobs()
		_, err := plain.Submit(t.Context(), j.spec, job.WithID("j"))
		require.NoError(t, err)
		j.interruptAt("boot", j.programWithAction("tune", "sysctl"))

		require.ErrorIs(t, plain.CheckCanExecute(t.Context(), "j"), lifecycle.NotFound)
		require.ErrorIs(t, plain.Execute(t.Context(), "j"), lifecycle.NotFound)

		j.finish(j.programWithAction("tune", "sysctl limits"))
		require.Equal(t, []string{"sysctl", "limits"}, j.ran)
	})
}

func TestRenamedActionCanBeWaived(t *testing.T) {
	for step, named := range map[string][]ncn.Use{"boot": nil, "identify": {{Name: "tune"}}} {
		rig.Subtest(t, step, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			j := newVersionedJob(f, "ncn-w002")
			j.spec.Actions = named
			j.interruptAt(step, j.programWithAction("tune", "sysctl"))
			jobs := j.programWithAction("tune-kernel", "sysctl")
			j.cancel(jobs)

			require.ErrorIs(t, jobs.Continue(t.Context(), "j"), lifecycle.NotFound)
			require.ErrorIs(t, jobs.Update(t.Context(), "j", j.spec), lifecycle.NotFound)

			j.spec.Waive = ncn.Waivers{"tune": "renamed"}
			require.NoError(t, jobs.Update(t.Context(), "j", j.spec))
			j.finish(jobs)
			require.Equal(t, []string{"sysctl"}, j.ran)
		})
	}
}

func TestChangedStepsOfAnAction(t *testing.T) {
	tests := []struct {
		before, after, interrupted string
		wantErr                    error
		ran                        string
	}{
		{before: "a b", after: "b", interrupted: "drain", ran: "b"},
		{before: "a b", after: "b a", interrupted: "drain", ran: "b a"},
		{before: "a undo", after: "a undo2", interrupted: "drain", ran: "a undo2"},
		{before: "flash", after: "flash b undo", interrupted: "backup", ran: "flash undo b undo"},
		{before: "flash", after: "flash2", interrupted: "backup", wantErr: lifecycle.ErrNeedsAttention, ran: "flash"},
		{before: "a undo", after: "a", interrupted: "backup", wantErr: lifecycle.ErrNeedsAttention, ran: "a"},
		{before: "a", after: "a b", interrupted: "boot", ran: "a"}, // the phase is over
	}

	for _, tt := range tests {
		rig.Subtest(t, tt.before+" to "+tt.after, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			j := newVersionedJob(f, "ncn-w002")
			j.phase = ncn.Drained
			j.interruptAt(tt.interrupted, j.programWithAction("tune", tt.before))
			jobs := j.programWithAction("tune", tt.after)

			err := jobs.Execute(t.Context(), "j")

			require.ErrorIs(t, err, tt.wantErr)
			require.False(t, lifecycle.KindOf(err).Temporary())
			require.Equal(t, strings.Fields(tt.ran), j.ran)

			if tt.wantErr != nil {
				require.NoError(t, jobs.Continue(t.Context(), "j"))
			}
			j.finish(jobs)
		})
	}
}

// libraryWithStepBefore simulates a newer version of package ncn that has gained a step.
func (j *versionedJob) libraryWithStepBefore(id string) *job.Service {
	d := ncn.Definition(j.Cluster.Site())
	build := d.Rollout
	d.Rollout = func(jobID string, spec ncn.Spec, f ncn.JobFacts) (*rollout.Rollout, error) {
		r, err := build(jobID, spec, f)
		restore := r.Planner
		r.Planner = func(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
			p, err := restore(ctx, kind, args, facts)
			added := lifecycle.Step{ID: "new", Effect: lifecycle.Read, Do: func(context.Context) error { return nil }}
			p.Steps = slices.Insert(p.Steps, max(0, slices.Index(rig.PlanStepIDs(p), id)), added)
			return p, err
		}
		return r, err
	}
	return job.New(j.Journal(), job.Define(d))
}

func TestNewVersionAtEachStepOfARebuild(t *testing.T) {
	nodes := rig.CallTable()[0].Nodes
	for _, node := range level.Sample(nodes[:1], nodes) {
		steps, _ := runWithoutFaults(t, rebuildOf(node))
		for _, step := range slices.DeleteFunc(steps, func(id string) bool { return id == "check-monitoring" }) {
			t.Run(node+"/"+step, func(t *testing.T) {
				rig.Subtest(t, "new action", rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
					j := newVersionedJob(f, node)
					j.interruptAt(step, j.programWithAction("tune", "sysctl"))
					j.finish(j.programWithAction("tune", "sysctl limits"))
				})

				rig.Subtest(t, "new library", rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
					j := newVersionedJob(f, node)
					j.interruptAt(step, f.Jobs())
					j.finish(j.libraryWithStepBefore(step))
				})
			})
		}
	}
}

// foreignJournal shows a field that this version does not know in a part of the job's record.
type foreignJournal struct {
	journal.Journal
	part, field string
}

func (j foreignJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	records, err := j.Journal.Records(ctx, run)
	if err != nil {
		return nil, err
	}
	if run != "j" {
		return records, nil
	}

	plan := *records[0].Plan
	key := `"` + j.part + `":{`
	plan.Args = []byte(strings.Replace(string(plan.Args), key, key+j.field+",", 1))
	records = slices.Clone(records)
	records[0].Plan = &plan
	return records, nil
}

func TestJobWithUnknownFieldsCanOnlyBeCanceled(t *testing.T) {
	fields := map[string]string{"args": `"newer":1`, "facts": `"newer":1`, "drain": `"newer":1`}

	for part, field := range fields {
		rig.Subtest(t, part, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			j := newVersionedJob(f, "ncn-w002")
			j.spec.Drain = &ncn.DrainArgs{Timeout: lifecycle.Duration(time.Hour)}
			j.interruptAt("boot", f.Jobs())
			f.Site.Journal = foreignJournal{f.Site.Journal, part, field}
			jobs := f.Jobs()

			require.ErrorIs(t, jobs.Execute(t.Context(), "j"), lifecycle.Invalid)
			j.cancel(jobs)
		})
	}
}

func TestGainedStepThatFailsIsUndoneAndPending(t *testing.T) {
	for steps, ran := range map[string]string{"fail a undo": "fail undo", "a fail undo": "a fail undo"} {
		rig.Subtest(t, steps, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			j := newVersionedJob(f, "ncn-w002")
			j.spec.Op = ncn.OpReboot
			j.interruptAt("boot", j.programWithAction("tune", "a undo"))

			require.ErrorIs(t, j.programWithAction("tune", steps).Execute(t.Context(), "j"), lifecycle.Denied)

			require.Equal(t, strings.Fields(ran), j.ran)
			require.ErrorIs(t, ncn.Uncordon(t.Context(), f.Site.Host("ncn-w002")), lifecycle.Precondition)
		})
	}
}
