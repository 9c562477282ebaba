package ncn_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func playFiveWorkers(t *testing.T, name string, scene func(*testing.T, *outageWorld, ncn.Spec)) {
	t.Helper()
	layout, workers := withWorkers(5)
	playOutages(t, name, layout, func(t *testing.T, w *outageWorld) {
		policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}
		scene(t, w, ncn.Spec{Op: ncn.OpReboot, Hosts: workers, Policy: policy})
	})
}

// runToStates runs or repeats the job "j", and returns the states of its hosts.
func (w *outageWorld) runToStates(spec ncn.Spec, want lifecycle.State) string {
	w.t.Helper()
	err := w.jobs().Run(w.t.Context(), spec, job.WithID("j"))
	require.Equal(w.t, want, lifecycle.StateOf(err), "%v", err)
	require.Equal(w.t, want == lifecycle.StateDeferred, lifecycle.KindOf(err) == lifecycle.Deferred)
	status := w.statusOfJ()
	require.Equal(w.t, lifecycle.KindOf(err), lifecycle.KindOf(status.Err()))
	var states []string
	for _, h := range status.Hosts {
		states = append(states, string(h.State))
	}
	return strings.Join(states, " ")
}

func (w *outageWorld) statusOfJ() job.Status {
	status, err := w.jobs().Get(w.t.Context(), "j")
	require.NoError(w.t, err)
	return status
}

func (w *outageWorld) addBarePods(nodes ...string) {
	for _, node := range nodes {
		w.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug-" + node}, Node: node})
	}
}

// addStuckPods adds pods that never end, which no prediction can tell.
func (w *outageWorld) addStuckPods(nodes ...string) *ncn.DrainArgs {
	for _, node := range nodes {
		pod := kube.Pod{Meta: kube.Meta{Name: "stuck-" + node}, Node: node}
		pod.Finalizers = []string{"example.org/forever"}
		w.Kubernetes().AddPod(pod)
	}
	return &ncn.DrainArgs{Policy: kube.Policy{Default: kube.Rule{Unmanaged: true}}, Seconds: 120}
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
	for name, trouble := range map[string]func(*outageWorld, *ncn.Spec){
		"pod without a controller": func(w *outageWorld, _ *ncn.Spec) { w.addBarePods("worker1") },
		"cordon":                   func(w *outageWorld, _ *ncn.Spec) { w.TakeOutOfService("ops", "a DIMM", "worker1") },
		"check":                    func(w *outageWorld, _ *ncn.Spec) { w.addFailingCheck(ncn.Outage, "worker1") },
		"check after the drain":    func(w *outageWorld, _ *ncn.Spec) { w.addFailingCheck(ncn.Shutdown, "worker1") },
		"new":                      func(w *outageWorld, _ *ncn.Spec) { w.site.Exec = loginRefuser{w.site.Exec, "worker1"} },
		"drain":                    func(w *outageWorld, spec *ncn.Spec) { spec.Drain = w.addStuckPods("worker1") },
	} {
		playFiveWorkers(t, name, func(t *testing.T, w *outageWorld, spec ncn.Spec) {
			spec.Hosts = spec.Hosts[:3]
			spec.Policy = rollout.Policy{MaxConcurrent: 3, Canary: 1, Waves: rollout.Waves{Soak: time.Hour}}
			trouble(w, &spec)
			boot, tookPods := w.Machine("worker1").BootID(), w.takesPods("worker1")
			require.Equal(t, "deferred done done", w.runToStates(spec, lifecycle.StateDeferred))
			hosts := w.statusOfJ().Hosts
			require.NotEmpty(t, hosts[0].Message)
			require.GreaterOrEqual(t, hosts[2].Started.Sub(hosts[1].Ended), time.Hour)
			require.Equal(t, boot, w.Machine("worker1").BootID())
			require.Equal(t, tookPods, w.takesPods("worker1"))
			require.Empty(t, w.outages())
		})
	}
}

func TestWhatEndsAJobOfSeveralNodes(t *testing.T) {
	const deferred, failed = lifecycle.StateDeferred, lifecycle.StateFailed
	for name, c := range map[string]struct {
		arrange func(*outageWorld, *ncn.Spec)
		state   lifecycle.State
		hosts   string
	}{
		"four predicted refusals": {
			func(w *outageWorld, s *ncn.Spec) { w.addBarePods(s.Hosts[:4]...) },
			deferred, "deferred deferred deferred deferred done",
		},
		"three timeouts in a row": {
			func(w *outageWorld, s *ncn.Spec) { s.Drain = w.addStuckPods(s.Hosts...) },
			failed, "deferred deferred deferred waiting waiting",
		},
		"three timeouts around a success": {
			func(w *outageWorld, s *ncn.Spec) { s.Drain = w.addStuckPods("worker1", "worker2", "worker4") },
			deferred, "deferred deferred done deferred done",
		},
		"no login anywhere": {
			func(w *outageWorld, s *ncn.Spec) {
				w.site.Exec = loginRefuser{Runner: w.site.Exec}
				s.Policy.Budget.Total.Count = 5
			},
			failed, "refused waiting waiting waiting waiting",
		},
		"a check of the cluster": {
			func(w *outageWorld, _ *ncn.Spec) { w.installKured() },
			failed, "refused waiting waiting waiting waiting",
		},
		"a bad boot of the next canary": {
			func(w *outageWorld, s *ncn.Spec) {
				w.addBarePods("worker1")
				w.addFailingCheck(ncn.Return, s.Hosts...)
				s.Policy.Canary, s.Policy.Budget.Total.Count = 1, 5
			},
			failed, "deferred failed waiting waiting waiting",
		},
		"an action before the outage": {
			func(w *outageWorld, s *ncn.Spec) {
				w.addAction("patch", ncn.BeforeOutage, func(context.Context, ncn.Task) error { return errors.New("broken") })
				s.Actions = []ncn.Use{{Name: "patch"}}
			},
			failed, "failed waiting waiting waiting waiting",
		},
		"a drain after a harmless action": {
			func(w *outageWorld, s *ncn.Spec) {
				w.addAction("announce", ncn.BeforeOutage, func(context.Context, ncn.Task) error { return nil })
				s.Actions = []ncn.Use{{Name: "announce"}}
				s.Drain = w.addStuckPods("worker1")
			},
			deferred, "deferred done done done done",
		},
		"a drain after an action that cannot be undone": {
			func(w *outageWorld, s *ncn.Spec) {
				w.site.Actions = []ncn.Action{
					{Name: "mute", Phase: ncn.BeforeOutage, Applies: ncn.Always, Do: stickyAction{}},
				}
				s.Drain = w.addStuckPods("worker1")
			},
			failed, "needs-human waiting waiting waiting waiting",
		},
		"a drain after an action that breaks the node": {
			func(w *outageWorld, s *ncn.Spec) {
				w.addAction("patch", ncn.BeforeOutage, func(context.Context, ncn.Task) error { return nil })
				s.Actions = []ncn.Use{{Name: "patch"}}
				s.Drain = w.addStuckPods(s.Hosts...)
				w.addFailingCheck(ncn.Return, s.Hosts...)
			},
			failed, "failed waiting waiting waiting waiting",
		},
		"a refusal after each drain": {
			func(w *outageWorld, _ *ncn.Spec) {
				refuse := func(context.Context, ncn.Task) error {
					return ncn.Permanent(lifecycle.Precondition.Errorf("no"))
				}
				w.site.Checks = []ncn.Check{{Name: "storage", Before: ncn.Shutdown, Run: refuse}}
			},
			failed, "deferred deferred deferred waiting waiting",
		},
		"a check that waits in vain on each node": {
			func(w *outageWorld, s *ncn.Spec) { w.addFailingCheck(ncn.Shutdown, s.Hosts...) },
			failed, "deferred deferred deferred waiting waiting",
		},
		"a master before workers": {
			func(w *outageWorld, s *ncn.Spec) {
				w.addBarePods("master1")
				s.Hosts = []string{"worker1", "master1"}
			},
			deferred, "deferred done",
		},
		"the end of its time": {
			func(_ *outageWorld, s *ncn.Spec) { s.Policy.NotAfter = time.Now().Add(30 * time.Second) },
			deferred, "done deferred deferred deferred deferred",
		},
	} {
		playFiveWorkers(t, name, func(t *testing.T, w *outageWorld, spec ncn.Spec) {
			c.arrange(w, &spec)
			require.Equal(t, c.hosts, w.runToStates(spec, c.state))
		})
	}
}

func TestDeferredMasterHoldsBackAnUpgrade(t *testing.T) {
	playOutages(t, "cordon", layoutWith("ncn-w001"), func(t *testing.T, w *outageWorld) {
		spec := w.newSpec(ncn.OpUpgrade, "ncn-m002", "ncn-w001")
		spec.Role, spec.Policy.MaxUnavailable.Count = ncn.AnyRole, 2
		w.TakeOutOfService("ops", "a DIMM", "ncn-m002")
		require.NotContains(t, w.runToStates(spec, lifecycle.StateDeferred), "done")
		w.ReturnToService("ncn-m002")
		w.runToStates(spec, lifecycle.StateDone)
	})
}

func TestRetryOfADeferredRebuildErasesEachNodeOnce(t *testing.T) {
	playOutages(t, "without an ID", layoutWith("ncn-w001"), func(t *testing.T, w *outageWorld) {
		repair := w.addFailingCheck(ncn.Outage, "ncn-w001")
		before := w.Machine("ncn-w002").Generation()
		for range 2 {
			err := w.run(ncn.OpRebuild, "ncn-w001", "ncn-w002")
			require.ErrorIs(t, err, lifecycle.Deferred)
			require.NotErrorIs(t, err, lifecycle.Precondition)
			require.ErrorAs(t, err, new(*ncn.CheckError))
		}
		repair()
		require.NoError(t, w.run(ncn.OpRebuild, "ncn-w001", "ncn-w002"))
		require.Equal(t, before+1, w.Machine("ncn-w001").Generation())
		require.Equal(t, before+1, w.Machine("ncn-w002").Generation())
	})
}

func TestRetryDoesNotEraseDisksThatNobodyConfirmed(t *testing.T) {
	playOutages(t, "no entry", layoutWith("ncn-w001"), func(t *testing.T, w *outageWorld) {
		spec := w.newSpec(ncn.OpRebuild, "ncn-w001", "ncn-w002")
		spec.ExpectedDisks = map[string][]string{"ncn-w002": {"another-disk"}}
		for range 2 {
			require.Equal(t, "deferred deferred", w.runToStates(spec, lifecycle.StateDeferred))
		}
	})
}

func TestPreviewDefersATroubledNode(t *testing.T) {
	playFiveWorkers(t, "one of five", func(t *testing.T, w *outageWorld, spec ncn.Spec) {
		w.addBarePods("worker1")
		p, err := w.jobs().Preview(t.Context(), spec)
		require.NoError(t, err)
		require.NoError(t, p.Err())
		require.Equal(t, job.HostDeferred, p.Job.Hosts[0].State)
		require.Len(t, p.Schedule.Hosts, 4)

		w.addBarePods(spec.Hosts[1:]...)
		p, err = w.jobs().Preview(t.Context(), spec)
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
	playEachRole(t, func(t *testing.T, w *outageWorld, node, _ string) {
		w.site.Actions = []ncn.Action{
			{Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: neverNeededAction{}},
		}
		flash := ncn.WithAction("flash", nil)
		require.NoError(t, ncn.Maintain(t.Context(), w.site.Host(node), flash))
		w.Machine(node).PowerOff()
		w.wait(5 * time.Minute)
		require.ErrorIs(t, ncn.Maintain(t.Context(), w.site.Host(node), flash), lifecycle.Precondition)
	})
}

func TestRetryTriesTheFailedNodeBeforeADeferredOne(t *testing.T) {
	for name, c := range map[string]struct {
		first  string
		canary int
	}{
		"worker": {"worker1", 0}, "canary": {"worker1", 1},
		"master": {"master1", 0}, "master as canary": {"master1", 1},
	} {
		playFiveWorkers(t, name, func(t *testing.T, w *outageWorld, spec ncn.Spec) {
			spec.Hosts = []string{c.first, "worker2", "worker3"}
			spec.Policy.Canary = c.canary
			repair := w.addFailingCheck(ncn.Return, spec.Hosts...)
			w.TakeOutOfService("ops", "a DIMM", c.first)
			require.Equal(t, "deferred failed waiting", w.runToStates(spec, lifecycle.StateFailed))
			w.ReturnToService(c.first)
			boot := w.Machine(c.first).BootID()
			w.runToStates(spec, lifecycle.StateFailed)
			require.Equal(t, boot, w.Machine(c.first).BootID())
			repair()
			require.Equal(t, "done done done", w.runToStates(spec, lifecycle.StateDone))
		})
	}
}
