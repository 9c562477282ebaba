package disruptions_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func playFiveWorkers(t *testing.T, name string, scene func(*testing.T, *rig.Fixture, ncn.Spec)) {
	t.Helper()
	layout, workers := withWorkers(5)
	rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
		policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}
		scene(t, f, ncn.Spec{Op: ncn.OpReboot, Hosts: workers, Policy: policy})
	})
}

// runToStates runs or repeats the job "j", and returns the states of its hosts.
func runToStates(f *rig.Fixture, spec ncn.Spec, want lifecycle.State) string {
	f.T.Helper()
	err := f.Jobs().Run(f.T.Context(), spec, job.WithID("j"))
	require.Equal(f.T, want, lifecycle.StateOf(err), "%v", err)
	require.Equal(f.T, want == lifecycle.StateDeferred, lifecycle.KindOf(err) == lifecycle.Deferred)
	status := statusOfJ(f)
	require.Equal(f.T, lifecycle.KindOf(err), lifecycle.KindOf(status.Err()))
	var states []string
	for _, h := range status.Hosts {
		states = append(states, string(h.State))
	}
	return strings.Join(states, " ")
}

func statusOfJ(f *rig.Fixture) job.Status {
	status, err := f.Jobs().Get(f.T.Context(), "j")
	require.NoError(f.T, err)
	return status
}

func addBarePods(f *rig.Fixture, nodes ...string) {
	for _, node := range nodes {
		f.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug-" + node}, Node: node})
	}
}

// addStuckPods adds pods that take a day to end, which no prediction can tell.
func addStuckPods(f *rig.Fixture, nodes ...string) *ncn.DrainArgs {
	for _, node := range nodes {
		pod := kube.Pod{Meta: kube.Meta{Name: "stuck-" + node}, Node: node, GracePeriod: 24 * time.Hour}
		f.Kubernetes().SetPodStopTime(f.Kubernetes().AddPod(pod).Ref(), 24*time.Hour)
	}
	return &ncn.DrainArgs{
		Policy:  kube.Policy{Default: kube.Rule{Unmanaged: true}},
		Timeout: lifecycle.Duration(2 * time.Minute),
	}
}

// loginRefuser refuses the login on some nodes.
type loginRefuser struct {
	lifecycle.Runner
	prefix string
}

func (r loginRefuser) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if strings.HasPrefix(n.Name, r.prefix) {
		return lifecycle.Result{}, lifecycle.Unauthenticated.Errorf("unknown host key")
	}
	return r.Runner.Run(ctx, n, c)
}

func TestTroubledCanaryIsDeferredAndReplaced(t *testing.T) {
	for name, trouble := range map[string]func(*rig.Fixture, *ncn.Spec){
		"pod without a controller": func(f *rig.Fixture, _ *ncn.Spec) { addBarePods(f, "worker1") },
		"cordon":                   func(f *rig.Fixture, _ *ncn.Spec) { f.TakeOutOfService("ops", "a DIMM", "worker1") },
		"check":                    func(f *rig.Fixture, _ *ncn.Spec) { f.AddFailingCheck(ncn.Disruption, "worker1") },
		"check after the drain":    func(f *rig.Fixture, _ *ncn.Spec) { f.AddFailingCheck(ncn.Shutdown, "worker1") },
		"new":                      func(f *rig.Fixture, _ *ncn.Spec) { f.Site.Exec = loginRefuser{f.Site.Exec, "worker1"} },
		"drain":                    func(f *rig.Fixture, spec *ncn.Spec) { spec.Drain = addStuckPods(f, "worker1") },
	} {
		playFiveWorkers(t, name, func(t *testing.T, f *rig.Fixture, spec ncn.Spec) {
			spec.Hosts = spec.Hosts[:3]
			spec.Policy = rollout.Policy{
				MaxConcurrent: 3,
				Canary:        1,
				Waves:         rollout.Waves{Soak: lifecycle.Duration(time.Hour)},
			}
			trouble(f, &spec)
			boot, tookPods := f.Machine("worker1").BootID(), f.TakesPods("worker1")
			require.Equal(t, "deferred done done", runToStates(f, spec, lifecycle.StateDeferred))
			hosts := statusOfJ(f).Hosts
			require.NotEmpty(t, hosts[0].Message)
			require.GreaterOrEqual(t, hosts[2].Started.Sub(hosts[1].Ended), time.Hour)
			require.Equal(t, boot, f.Machine("worker1").BootID())
			require.Equal(t, tookPods, f.TakesPods("worker1"))
			require.Empty(t, f.Disruptions())
		})
	}
}

func TestWhatEndsAJobOfSeveralNodes(t *testing.T) {
	const deferred, failed = lifecycle.StateDeferred, lifecycle.StateFailed
	for name, c := range map[string]struct {
		arrange func(*rig.Fixture, *ncn.Spec)
		state   lifecycle.State
		hosts   string
	}{
		"four predicted refusals": {
			func(f *rig.Fixture, s *ncn.Spec) { addBarePods(f, s.Hosts[:4]...) },
			deferred, "deferred deferred deferred deferred done",
		},
		"three timeouts in a row": {
			func(f *rig.Fixture, s *ncn.Spec) { s.Drain = addStuckPods(f, s.Hosts...) },
			failed, "deferred deferred deferred waiting waiting",
		},
		"three timeouts around a success": {
			func(f *rig.Fixture, s *ncn.Spec) { s.Drain = addStuckPods(f, "worker1", "worker2", "worker4") },
			deferred, "deferred deferred done deferred done",
		},
		"no login anywhere": {
			func(f *rig.Fixture, s *ncn.Spec) {
				f.Site.Exec = loginRefuser{Runner: f.Site.Exec}
				s.Policy.Budget.Total.Count = 5
			},
			failed, "refused waiting waiting waiting waiting",
		},
		"a check of the cluster": {
			func(f *rig.Fixture, _ *ncn.Spec) { f.InstallKured() },
			failed, "refused waiting waiting waiting waiting",
		},
		"a bad boot of the next canary": {
			func(f *rig.Fixture, s *ncn.Spec) {
				addBarePods(f, "worker1")
				f.AddFailingCheck(ncn.Return, s.Hosts...)
				s.Policy.Canary, s.Policy.Budget.Total.Count = 1, 5
			},
			failed, "deferred failed waiting waiting waiting",
		},
		"an action before the disruption": {
			func(f *rig.Fixture, s *ncn.Spec) {
				f.AddAction("patch", ncn.BeforeDisruption, func(context.Context, ncn.Task) error { return errors.New("broken") })
				s.Actions = []ncn.Use{{Name: "patch"}}
			},
			failed, "failed waiting waiting waiting waiting",
		},
		"a drain after a harmless action": {
			func(f *rig.Fixture, s *ncn.Spec) {
				f.AddAction("announce", ncn.BeforeDisruption, func(context.Context, ncn.Task) error { return nil })
				s.Actions = []ncn.Use{{Name: "announce"}}
				s.Drain = addStuckPods(f, "worker1")
			},
			deferred, "deferred done done done done",
		},
		"a drain after an action that cannot be undone": {
			func(f *rig.Fixture, s *ncn.Spec) {
				f.Site.Actions = []ncn.Action{
					{Name: "mute", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: stickyAction{}},
				}
				s.Drain = addStuckPods(f, "worker1")
			},
			failed, "needs-attention waiting waiting waiting waiting",
		},
		"a drain after an action that breaks the node": {
			func(f *rig.Fixture, s *ncn.Spec) {
				f.AddAction("patch", ncn.BeforeDisruption, func(context.Context, ncn.Task) error { return nil })
				s.Actions = []ncn.Use{{Name: "patch"}}
				s.Drain = addStuckPods(f, s.Hosts...)
				f.AddFailingCheck(ncn.Return, s.Hosts...)
			},
			failed, "failed waiting waiting waiting waiting",
		},
		"a refusal after each drain": {
			func(f *rig.Fixture, _ *ncn.Spec) {
				refuse := func(context.Context, ncn.Task) error {
					return ncn.Permanent(lifecycle.Precondition.Errorf("no"))
				}
				f.Site.Checks = []ncn.Check{{Name: "storage", Before: ncn.Shutdown, Run: refuse}}
			},
			failed, "deferred deferred deferred waiting waiting",
		},
		"a check that waits in vain on each node": {
			func(f *rig.Fixture, s *ncn.Spec) { f.AddFailingCheck(ncn.Shutdown, s.Hosts...) },
			failed, "deferred deferred deferred waiting waiting",
		},
		"a master before workers": {
			func(f *rig.Fixture, s *ncn.Spec) {
				addBarePods(f, "master1")
				s.Hosts = []string{"worker1", "master1"}
			},
			deferred, "deferred done",
		},
		"the end of its time": {
			func(_ *rig.Fixture, s *ncn.Spec) { s.Policy.NotAfter = time.Now().Add(30 * time.Second) },
			deferred, "done deferred deferred deferred deferred",
		},
	} {
		playFiveWorkers(t, name, func(t *testing.T, f *rig.Fixture, spec ncn.Spec) {
			c.arrange(f, &spec)
			require.Equal(t, c.hosts, runToStates(f, spec, c.state))
		})
	}
}

func TestDeferredMasterHoldsBackAnUpgrade(t *testing.T) {
	rig.Subtest(t, "cordon", rig.LayoutWith("ncn-w001"), func(t *testing.T, f *rig.Fixture) {
		spec := f.NewSpec(ncn.OpUpgrade, "ncn-m002", "ncn-w001")
		spec.Role, spec.Policy.MaxUnavailable.Count = ncn.AnyRole, 2
		f.TakeOutOfService("ops", "a DIMM", "ncn-m002")
		require.NotContains(t, runToStates(f, spec, lifecycle.StateDeferred), "done")
		f.ReturnToService("ncn-m002")
		runToStates(f, spec, lifecycle.StateDone)
	})
}

func TestRetryOfADeferredRebuildErasesEachNodeOnce(t *testing.T) {
	rig.Subtest(t, "without an ID", rig.LayoutWith("ncn-w001"), func(t *testing.T, f *rig.Fixture) {
		repair := f.AddFailingCheck(ncn.Disruption, "ncn-w001")
		before := f.Machine("ncn-w002").Generation()
		for range 2 {
			err := f.Run(ncn.OpRebuild, "ncn-w001", "ncn-w002")
			require.ErrorIs(t, err, lifecycle.Deferred)
			require.NotErrorIs(t, err, lifecycle.Precondition)
			require.ErrorAs(t, err, new(*ncn.CheckError))
		}
		repair()
		require.NoError(t, f.Run(ncn.OpRebuild, "ncn-w001", "ncn-w002"))
		require.Equal(t, before+1, f.Machine("ncn-w001").Generation())
		require.Equal(t, before+1, f.Machine("ncn-w002").Generation())
	})
}

func TestRetryDoesNotEraseDisksThatNobodyConfirmed(t *testing.T) {
	rig.Subtest(t, "no lock", rig.LayoutWith("ncn-w001"), func(t *testing.T, f *rig.Fixture) {
		spec := f.NewSpec(ncn.OpRebuild, "ncn-w001", "ncn-w002")
		spec.ExpectedDisks = map[string][]string{"ncn-w002": {"another-disk"}}
		for range 2 {
			require.Equal(t, "deferred deferred", runToStates(f, spec, lifecycle.StateDeferred))
		}
	})
}

func TestPreviewDefersATroubledNode(t *testing.T) {
	playFiveWorkers(t, "one of five", func(t *testing.T, f *rig.Fixture, spec ncn.Spec) {
		addBarePods(f, "worker1")
		p, err := f.Jobs().Preview(t.Context(), spec)
		require.NoError(t, err)
		require.NoError(t, p.Err())
		require.Equal(t, job.HostDeferred, p.Job.Hosts[0].State)
		require.Len(t, p.Schedule.Hosts, 4)

		addBarePods(f, spec.Hosts[1:]...)
		p, err = f.Jobs().Preview(t.Context(), spec)
		require.NoError(t, err)
		require.ErrorIs(t, p.Err(), lifecycle.Precondition)
	})
}

// stickyAction has a final step that fails.
type stickyAction struct{ ncn.Func }

func (stickyAction) Steps(ncn.Task, json.RawMessage) (steps, final []lifecycle.Step) {
	newSteps := func(id string, err error) []lifecycle.Step {
		do := func(context.Context) error { return err }
		return []lifecycle.Step{{ID: id, Summary: id, Effect: lifecycle.Idempotent, Do: do}}
	}
	return newSteps("do", nil), newSteps("undo", errors.New("broken"))
}

type neverNeededAction struct{ ncn.Func }

func (neverNeededAction) Plan(context.Context, ncn.Task) (json.RawMessage, error) {
	return nil, ncn.NotNeeded
}

func TestIdleMaintenanceOfANodeThatIsOffIsNoSuccess(t *testing.T) {
	for node := range rig.PairOfEachRole() {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			f.Site.Actions = []ncn.Action{
				{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: neverNeededAction{}},
			}
			flash := ncn.WithAction("flash", nil)
			require.NoError(t, ncn.Maintain(t.Context(), f.Site.Host(node), flash))
			f.Machine(node).PowerOff()
			f.Wait(5 * time.Minute)
			require.ErrorIs(t, ncn.Maintain(t.Context(), f.Site.Host(node), flash), lifecycle.Precondition)
		})
	}
}

func TestRetryTriesTheFailedNodeBeforeADeferredOne(t *testing.T) {
	for name, c := range map[string]struct {
		first  string
		canary int
	}{
		"worker": {"worker1", 0}, "canary": {"worker1", 1},
		"master": {"master1", 0}, "master as canary": {"master1", 1},
	} {
		playFiveWorkers(t, name, func(t *testing.T, f *rig.Fixture, spec ncn.Spec) {
			spec.Hosts = []string{c.first, "worker2", "worker3"}
			spec.Policy.Canary = c.canary
			repair := f.AddFailingCheck(ncn.Return, spec.Hosts...)
			f.TakeOutOfService("ops", "a DIMM", c.first)
			require.Equal(t, "deferred failed waiting", runToStates(f, spec, lifecycle.StateFailed))
			f.ReturnToService(c.first)
			boot := f.Machine(c.first).BootID()
			runToStates(f, spec, lifecycle.StateFailed)
			require.Equal(t, boot, f.Machine(c.first).BootID())
			repair()
			require.Equal(t, "done done done", runToStates(f, spec, lifecycle.StateDone))
		})
	}
}
