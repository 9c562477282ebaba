package actions_test

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func twoWorkers() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2} }

// addScriptWithCheck registers the action "patch": a script that calls effect, and whose check
// passes once the script has run.
func addScriptWithCheck(f *rig.Fixture, phase ncn.Phase, effect func()) {
	var hasRun atomic.Bool
	f.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
		hasRun.Store(true)
		effect()
		return nil
	})
	f.HandleCommand("action.patch.check", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
		if !hasRun.Load() {
			return &lifecycle.ExitError{Status: 1}
		}
		return nil
	})
	f.Site.Actions = append(f.Site.Actions, ncn.Action{
		Name: "patch", Phase: phase, Applies: ncn.Always, Do: ncn.Script{Run: "patch", Check: "is-patched"},
	})
}

// addFunc registers the action "configure": a function that calls effect.
func addFunc(f *rig.Fixture, phase ncn.Phase, effect func()) {
	configure := func(context.Context, ncn.Task) error {
		effect()
		return nil
	}
	f.Site.Actions = append(f.Site.Actions,
		ncn.Action{Name: "configure", Phase: phase, Applies: ncn.Always, Do: ncn.Func(configure)})
}

// lastActions lists ways to end a maintenance with an action that calls effect.
func lastActions() map[string]func(f *rig.Fixture, effect func()) {
	return map[string]func(*rig.Fixture, func()){
		"a script with a check": func(f *rig.Fixture, effect func()) { addScriptWithCheck(f, ncn.Drained, effect) },
		"a function":            func(f *rig.Fixture, effect func()) { addFunc(f, ncn.Drained, effect) },
		"a script after a function": func(f *rig.Fixture, effect func()) {
			addFunc(f, ncn.Drained, func() {})
			addScriptWithCheck(f, ncn.Drained, effect)
		},
		"a function after a script": func(f *rig.Fixture, effect func()) {
			addScriptWithCheck(f, ncn.Drained, func() {})
			addFunc(f, ncn.Drained, effect)
		},
		"a step that wraps a script": func(f *rig.Fixture, effect func()) {
			addScriptWithCheck(f, ncn.Drained, func() {})
			script := f.Site.Actions[0].Do
			f.Site.Actions[0].Do = ncn.Steps(func(task ncn.Task) []lifecycle.Step {
				steps, _ := script.Steps(task, nil)
				runScript := steps[0].Do
				steps[0].Do = func(ctx context.Context) error {
					defer effect()
					return runScript(ctx)
				}
				return steps
			})
		},
		"a booted function after a script": func(f *rig.Fixture, effect func()) {
			addScriptWithCheck(f, ncn.Drained, func() {})
			addFunc(f, ncn.Booted, effect)
		},
		"a booted script after a function": func(f *rig.Fixture, effect func()) {
			addFunc(f, ncn.Drained, func() {})
			addScriptWithCheck(f, ncn.Booted, effect)
		},
	}
}

// docs/design/benchmarks.md cites these durations. The actions themselves take no time.
func TestDurationWithDefaultSettings(t *testing.T) {
	noBMC := twoWorkers()
	noBMC.NoBMC = true
	tests := map[string]struct {
		layout fakes.Layout
		op     ncn.Op
		node   string
		action func(*rig.Fixture, ncn.Phase, func())
		want   time.Duration
	}{
		// The machine needs 143 s from the reboot command until its pods are ready.
		"reboot without a BMC": {layout: noBMC, op: ncn.OpReboot, node: "worker1", want: 220 * time.Second},
		"reboot with a BMC":    {layout: twoWorkers(), op: ncn.OpReboot, node: "worker1", want: 262 * time.Second},
		// The pods must stay ready for 60 s, and each of two heartbeats takes up to 10 s.
		"script with a check": {
			layout: twoWorkers(),
			op:     ncn.OpMaintain,
			node:   "worker1",
			action: addScriptWithCheck,
			want:   80 * time.Second,
		},
		"function": {
			layout: twoWorkers(),
			op:     ncn.OpMaintain,
			node:   "worker1",
			action: addFunc,
			want:   80 * time.Second,
		},
		// A storage node has neither pods nor a kubelet, so it only has to stay up.
		"storage node": {
			layout: rig.SmallestCSM(),
			op:     ncn.OpMaintain,
			node:   storageNode,
			action: addScriptWithCheck,
			want:   30 * time.Second,
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, tt.layout, func(t *testing.T, f *rig.Fixture) {
			if tt.action != nil {
				tt.action(f, ncn.Drained, func() {})
			}
			time.Sleep(time.Hour) // so that no node or pod has just started
			began := time.Now()

			require.NoError(t, f.Run(tt.op, tt.node))

			require.Equal(t, tt.want, time.Since(began).Round(time.Second))
		})
	}
}

// secondsUpTo returns each second from 1 to last, or a few of them in a quick run.
func secondsUpTo(last int) (delays []time.Duration) {
	for second := 1; second <= last; second++ {
		if !level.IsQuick() || second%29 == 0 || second == 1 {
			delays = append(delays, time.Duration(second)*time.Second)
		}
	}
	return delays
}

// requireRestartIsNoticed runs an operation during which worker1 restarts. The job must either fail
// with the node cordoned, or uncordon it on the new boot.
func requireRestartIsNoticed(t *testing.T, f *rig.Fixture, op ncn.Op, hasRestarted *atomic.Bool) {
	t.Helper()
	var wasReturned, wasOnNewBoot bool
	observe := lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Step == "uncordon" && e.Outcome == lifecycle.OutcomeDone {
			node, _ := f.Kubernetes().Node("worker1")
			machine := f.Machine("worker1")
			wasReturned = true
			wasOnNewBoot = hasRestarted.Load() && machine.IsUp() && node.BootID == machine.BootID()
		}
	})

	err := f.Jobs().With(observe).Run(t.Context(), f.NewSpec(op, "worker1"))

	if wasReturned {
		require.True(t, wasOnNewBoot, "the node is uncordoned only after its restart")
		require.NoError(t, err)
		return
	}
	require.True(t, hasRestarted.Load(), "%v", err)
	require.Error(t, err)
	require.True(t, f.IsCordoned("worker1"))
}

func TestRestartWithinAMinuteOfTheLastActionIsNoticed(t *testing.T) {
	for name, addActions := range lastActions() {
		for _, delay := range secondsUpTo(60) {
			rig.Subtest(t, fmt.Sprint(name, ", ", delay), twoWorkers(), func(t *testing.T, f *rig.Fixture) {
				var hasRestarted atomic.Bool
				addActions(f, func() {
					time.AfterFunc(delay, func() { f.Machine("worker1").Reboot(); hasRestarted.Store(true) })
				})

				requireRestartIsNoticed(t, f, ncn.OpMaintain, &hasRestarted)
			})
		}
	}
}

func TestRestartWithinAMinuteOfTheBootIsNoticed(t *testing.T) {
	for _, delay := range secondsUpTo(60) {
		rig.Subtest(t, delay.String(), twoWorkers(), func(t *testing.T, f *rig.Fixture) {
			var hasRestarted atomic.Bool
			addScriptWithCheck(f, ncn.Drained, func() {}) // its wait must not count for the new boot
			f.After("boot", func() {
				time.AfterFunc(delay, func() { f.Machine("worker1").Reboot(); hasRestarted.Store(true) })
			})

			requireRestartIsNoticed(t, f, ncn.OpReboot, &hasRestarted)
		})
	}
}

// Without pods to watch, only the minimum uptime covers a delayed restart.
func TestStorageNodeStaysUpFor30SecondsAfterTheLastAction(t *testing.T) {
	for name, addActions := range lastActions() {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			var changed time.Time
			addActions(f, func() {
				time.Sleep(time.Minute) // the action takes longer than the minimum uptime
				changed = time.Now()
			})

			require.NoError(t, f.Run(ncn.OpMaintain, storageNode))

			require.Equal(t, 30*time.Second, time.Since(changed))
		})
	}
}

func TestPlatformActionIsFollowedByItsOwnMinimumUptime(t *testing.T) {
	rig.Run(t, twoWorkers(), func(t *testing.T, f *rig.Fixture) {
		addFunc(f, ncn.Drained, func() {})
		for _, name := range []string{"first", "second"} {
			action := f.Site.Actions[0]
			action.Name = name
			f.Site.Platform.Actions = append(f.Site.Platform.Actions, action)
		}
		var waited lifecycle.Duration
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "up-after-second" {
				waited = e.Duration
			}
		}

		require.NoError(t, f.Run(ncn.OpMaintain, "worker1"))

		require.Equal(t, 30*time.Second, time.Duration(waited))
	})
}

func TestPodThatCrashesWithinAMinuteOfTheLastActionFailsTheNode(t *testing.T) {
	for name, addActions := range lastActions() {
		rig.Subtest(t, name, twoWorkers(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts.Services = 3 * time.Minute
			f.Kubernetes().AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "network", Name: "agent"})
			time.Sleep(time.Hour) // so that no node or pod has just started
			addActions(f, func() {
				time.AfterFunc(59*time.Second, func() {
					for _, pod := range f.Kubernetes().Pods() {
						if pod.Namespace == "network" && pod.Node == "worker1" {
							f.Kubernetes().SetCrashLoop(pod.Ref(), time.Millisecond)
						}
					}
				})
			})
			var wasUncordoned bool
			f.After("uncordon", func() { wasUncordoned = true })

			err := f.Run(ncn.OpMaintain, "worker1")

			rig.RequireFailedCheck(t, err, "daemonsets")
			require.False(t, wasUncordoned)
		})
	}
}

func TestResumedRunWatchesItsNodeAgain(t *testing.T) {
	rig.Run(t, twoWorkers(), func(t *testing.T, f *rig.Fixture) {
		addScriptWithCheck(f, ncn.Drained, func() {})
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		f.After("up-after-patch", interrupt)
		require.Error(t, f.Jobs().Run(ctx, f.NewSpec(ncn.OpMaintain, "worker1"), job.WithID(jobID)))

		resumed := time.Now()
		ended := map[string]time.Duration{}
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult {
				ended[e.Step] = time.Since(resumed)
			}
		}

		require.NoError(t, f.Jobs().Execute(t.Context(), jobID))

		require.GreaterOrEqual(t, ended["wait-healthy"], 30*time.Second)
		require.GreaterOrEqual(t, ended["check-daemonsets"], time.Minute)
	})
}
