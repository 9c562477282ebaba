package calls_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// versionScene is the rebuild "j", which versions of one program run in turn.
type versionScene struct {
	*testing.T
	cluster *fakes.Cluster
	spec    ncn.Spec
	phase   ncn.Phase
	ran     []string // steps of the action
}

func playVersions(t *testing.T, node string, test func(*versionScene)) {
	rig.CallCase{Node: node}.Run(t, func(t *testing.T, cluster *fakes.Cluster, _ *ncn.Site) {
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.AnyRole, Hosts: []string{node}}
		test(&versionScene{T: t, cluster: cluster, spec: spec, phase: ncn.Booted})
	})
}

// listedSteps is the work of an action. Its steps "undo…" are final, and "flash…" are one-shot.
type listedSteps struct {
	scene *versionScene
	ids   []string
}

func (listedSteps) Plan(context.Context, ncn.Task) (json.RawMessage, error) { return nil, nil }

func (l listedSteps) Steps(ncn.Task, json.RawMessage) (steps, final []lifecycle.Step) {
	for _, id := range l.ids {
		s := lifecycle.Step{ID: id, Effect: lifecycle.Idempotent, Do: func(context.Context) error {
			if l.scene.ran = append(l.scene.ran, id); id == "fail" {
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

func (s *versionScene) program(action, steps string) *job.Service {
	site := s.cluster.Site()
	site.Actions = []ncn.Action{
		{Name: action, Phase: s.phase, Applies: ncn.Always, Do: listedSteps{s, strings.Fields(steps)}},
	}
	return job.New(site.Journal, ncn.Kind(site))
}

func (s *versionScene) interruptAt(step string, jobs *job.Service) {
	ctx, stop := context.WithCancel(s.Context())
	defer stop()
	err := jobs.With(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Step == step {
			stop()
		}
	})).Run(ctx, s.spec, job.WithID("j"))
	require.Equal(s, lifecycle.StateOpen, lifecycle.StateOf(err), err)
}

func (s *versionScene) cancel(jobs *job.Service) {
	require.NoError(s, jobs.Cancel(s.Context(), "j", "new version"))
	err := jobs.Execute(s.Context(), "j")
	require.Equal(s, lifecycle.StateCanceled, lifecycle.StateOf(err), err)
	states, err := s.cluster.Site().NodeStates(s.Context(), s.spec.Hosts...)
	require.NoError(s, err)
	require.False(s, states[0].Armed)
}

func (s *versionScene) finish(jobs *job.Service) {
	require.NoError(s, jobs.CheckCanExecute(s.Context(), "j"))
	require.NoError(s, jobs.Execute(s.Context(), "j"))
	require.Equal(s, 2, s.cluster.Machine(s.spec.Hosts[0]).Generation())
}

func TestJobCanBeCanceledAfterAnActionGainedAStep(t *testing.T) {
	for _, steps := range []string{"sysctl limits", "panic"} {
		playVersions(t, "ncn-w002", func(s *versionScene) {
			s.interruptAt("boot", s.program("tune", "sysctl"))
			jobs := s.program("tune", steps)
			require.Equal(s, steps == "panic", jobs.CheckCanExecute(s.Context(), "j") != nil)
			s.cancel(jobs)
			require.Empty(s, s.ran)
		})
	}
}

func TestCheckCanExecuteAgreesWithExecute(t *testing.T) {
	playVersions(t, "ncn-w002", func(s *versionScene) {
		// Only the run records an action that the owner adds to the job of another program.
		plain := job.New(s.cluster.Journal(), ncn.Kind(s.cluster.Site()))
		_, err := plain.Submit(s.Context(), s.spec, job.WithID("j"))
		require.NoError(s, err)
		s.interruptAt("boot", s.program("tune", "sysctl"))
		require.ErrorIs(s, plain.CheckCanExecute(s.Context(), "j"), lifecycle.NotFound)
		require.ErrorIs(s, plain.Execute(s.Context(), "j"), lifecycle.NotFound)

		s.finish(s.program("tune", "sysctl limits"))
		require.Equal(s, []string{"sysctl", "limits"}, s.ran)
	})
}

func TestRenamedActionCanBeWaived(t *testing.T) {
	for step, named := range map[string][]ncn.Use{"boot": nil, "identify": {{Name: "tune"}}} {
		playVersions(t, "ncn-w002", func(s *versionScene) {
			s.spec.Actions = named
			s.interruptAt(step, s.program("tune", "sysctl"))
			jobs := s.program("tune-kernel", "sysctl")
			s.cancel(jobs)
			require.ErrorIs(s, jobs.Continue(s.Context(), "j"), lifecycle.NotFound)
			require.ErrorIs(s, jobs.Update(s.Context(), "j", s.spec), lifecycle.NotFound)

			s.spec.Waive = ncn.Waivers{"tune": "renamed"}
			require.NoError(s, jobs.Update(s.Context(), "j", s.spec))
			s.finish(jobs)
			require.Equal(s, []string{"sysctl"}, s.ran)
		})
	}
}

func TestChangedStepsOfAnAction(t *testing.T) {
	for _, tt := range []struct {
		before, after, interrupted string
		needsAttention             bool
		ran                        string
	}{
		{"a b", "b", "drain", false, "b"},
		{"a b", "b a", "drain", false, "b a"},
		{"a undo", "a undo2", "drain", false, "a undo2"},
		{"flash", "flash b undo", "backup", false, "flash undo b undo"},
		{"flash", "flash2", "backup", true, "flash"},
		{"a undo", "a", "backup", true, "a"},
		{"a", "a b", "boot", false, "a"}, // the phase is over
	} {
		t.Run(tt.before+" to "+tt.after, func(t *testing.T) {
			playVersions(t, "ncn-w002", func(s *versionScene) {
				s.phase = ncn.Drained
				s.interruptAt(tt.interrupted, s.program("tune", tt.before))
				jobs := s.program("tune", tt.after)

				err := jobs.Execute(s.Context(), "j")

				require.Equal(s, tt.needsAttention, err != nil, err)
				require.False(s, lifecycle.KindOf(err).Temporary())
				require.Equal(s, strings.Fields(tt.ran), s.ran)
				if tt.needsAttention {
					require.NoError(s, jobs.Continue(s.Context(), "j"))
				}
				s.finish(jobs)
			})
		})
	}
}

// libraryWithStepBefore plays a version of this package that has gained a step.
func (s *versionScene) libraryWithStepBefore(id string) *job.Service {
	d := ncn.Definition(s.cluster.Site())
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
	return job.New(s.cluster.Journal(), job.Define(d))
}

func TestNewVersionAtEachStepOfARebuild(t *testing.T) {
	nodes := rig.CallTable()[0].Nodes
	for _, node := range level.Sample(nodes[:1], nodes) {
		steps, _ := undisturbed(rig.CallCase{CallRow: rig.CallTable()[0], Node: node}, t)
		for _, step := range slices.DeleteFunc(steps, func(id string) bool { return id == "check-monitoring" }) {
			t.Run(node+"/"+step, func(t *testing.T) {
				playVersions(t, node, func(s *versionScene) {
					s.interruptAt(step, s.program("tune", "sysctl"))
					s.finish(s.program("tune", "sysctl limits"))
				})
				playVersions(t, node, func(s *versionScene) {
					s.interruptAt(step, job.New(s.cluster.Journal(), ncn.Kind(s.cluster.Site())))
					s.finish(s.libraryWithStepBefore(step))
				})
			})
		}
	}
}

// newerJournal shows a field that this version does not know in a part of the job's record.
type newerJournal struct {
	journal.Journal
	part string
}

func (j newerJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	records, err := j.Journal.Records(ctx, run)
	if err == nil && run == "j" {
		records = slices.Clone(records)
		plan, key := *records[0].Plan, `"`+j.part+`":{`
		plan.Args = []byte(strings.Replace(string(plan.Args), key, key+`"newer":1,`, 1))
		records[0].Plan = &plan
	}
	return records, err
}

func TestJobWithUnknownFieldsCanOnlyBeCanceled(t *testing.T) {
	for _, part := range []string{"args", "facts"} {
		playVersions(t, "ncn-w002", func(s *versionScene) {
			site := s.cluster.Site()
			s.interruptAt("boot", job.New(site.Journal, ncn.Kind(site)))
			site.Journal = newerJournal{site.Journal, part}
			jobs := job.New(site.Journal, ncn.Kind(site))
			require.ErrorIs(s, jobs.Execute(s.Context(), "j"), lifecycle.Invalid)
			s.cancel(jobs)
		})
	}
}

func TestGainedStepThatFailsIsUndoneAndPending(t *testing.T) {
	for steps, ran := range map[string]string{"fail a undo": "fail undo", "a fail undo": "a fail undo"} {
		playVersions(t, "ncn-w002", func(s *versionScene) {
			s.spec.Op = ncn.OpReboot
			s.interruptAt("boot", s.program("tune", "a undo"))
			require.ErrorIs(s, s.program("tune", steps).Execute(s.Context(), "j"), lifecycle.Denied)
			require.Equal(s, strings.Fields(ran), s.ran)
			require.ErrorIs(s, ncn.Uncordon(s.Context(), s.cluster.Site().Host("ncn-w002")), lifecycle.Precondition)
		})
	}
}
