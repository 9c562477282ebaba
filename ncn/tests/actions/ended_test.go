package actions_test

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// silencedSite silences a node's alerts while the job "january" patches and reboots it. The test
// fails if the node is patched or rebooted without a silence.
type silencedSite struct {
	*rig.Fixture
	spec                                     ncn.Spec
	isSilenced, isPatchBroken, isManagerDown atomic.Bool
	patches                                  atomic.Int64
}

// newSilencedSite runs the scripts of the silence on the machine on.
func newSilencedSite(f *rig.Fixture, node, on string) *silencedSite {
	s := &silencedSite{Fixture: f, spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node}}}
	handle := func(name string, fails *atomic.Bool, effect func()) {
		f.HandleCommand(name, func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			if fails.Load() {
				return &lifecycle.ExitError{Status: 100}
			}
			effect()
			return nil
		})
	}
	handle("action.silence", new(atomic.Bool), func() { s.isSilenced.Store(true) })
	handle("action.silence.ended", &s.isManagerDown, func() { s.isSilenced.Store(false) })
	handle("action.patch", &s.isPatchBroken, func() { s.patches.Add(1) })
	f.OnCall(func(call fakes.Call) error {
		disrupts := call.Writes && (call.By.Step == "action-patch" || call.By.Step == "reboot")
		if disrupts && !s.isSilenced.Load() {
			f.T.Errorf("the step %s runs without a silence", call.By.Step)
		}
		return nil
	}, nil)

	f.Site.Actions = []ncn.Action{
		rig.AlwaysAction("silence", ncn.BeforeDisruption,
			ncn.Script{On: on, Run: "amtool silence add", Ended: "amtool silence expire"}),
		rig.AlwaysAction("patch", ncn.Drained, ncn.Script{Run: "apt-get -y upgrade"}),
	}
	return s
}

func withSilence(t *testing.T, name string, test func(*testing.T, *silencedSite)) {
	for place, on := range map[string]string{"on the controller": ncn.Controller, "on the node": ""} {
		rig.Subtest(t, name+" "+place, fakes.Layout{Standalone: 1, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
			test(t, newSilencedSite(f, "host1", on))
		})
	}
}

func (s *silencedSite) run(ctx context.Context, opts ...lifecycle.Option) error {
	return s.Jobs().With(opts...).Run(ctx, s.spec, job.WithID("january"))
}

// stopAfter runs the job, and presses Ctrl-C once when the step has ended.
func (s *silencedSite) stopAfter(step string, opts ...lifecycle.Option) error {
	stop := make(chan struct{})
	s.After(step, func() { close(stop) })
	return s.run(s.T.Context(), append(opts, lifecycle.WithWindDown(stop))...)
}

func TestFailedHostPagesAndIsSilencedAgainWhenContinued(t *testing.T) {
	withSilence(t, "silence", func(t *testing.T, s *silencedSite) {
		s.isPatchBroken.Store(true)
		require.Error(t, s.run(t.Context()))
		require.False(t, s.isSilenced.Load())

		s.isPatchBroken.Store(false)
		require.NoError(t, s.Jobs().Continue(t.Context(), "january"))
		require.NoError(t, s.run(t.Context()))

		require.False(t, s.isSilenced.Load())
		s.AssertInService(t)
	})
}

func TestFailedEndIsRepeatedWithoutASecondReboot(t *testing.T) {
	withSilence(t, "silence", func(t *testing.T, s *silencedSite) {
		s.isManagerDown.Store(true)
		require.ErrorContains(t, s.run(t.Context()), "status 100")

		s.isManagerDown.Store(false)
		require.NoError(t, s.Jobs().Continue(t.Context(), "january"))
		require.NoError(t, s.run(t.Context()))

		require.False(t, s.isSilenced.Load())
		require.Equal(t, 2, s.Machine("host1").BootCount())
		s.AssertInService(t)
	})
}

func TestEndedRunsForACanceledNode(t *testing.T) {
	withSilence(t, "while it runs", func(t *testing.T, s *silencedSite) {
		s.After("action-patch", func() { require.NoError(t, s.Jobs().Cancel(t.Context(), "january", "enough")) })

		require.ErrorIs(t, s.run(t.Context()), lifecycle.Canceled)

		require.False(t, s.isSilenced.Load())
	})
	withSilence(t, "after Ctrl-C", func(t *testing.T, s *silencedSite) {
		require.Error(t, s.stopAfter("action-silence"))

		require.NoError(t, s.Jobs().Cancel(t.Context(), "january", "enough"))
		require.ErrorIs(t, s.Jobs().Execute(t.Context(), "january"), lifecycle.Canceled)

		require.False(t, s.isSilenced.Load())
		require.Empty(t, s.MaintenanceLocks())
	})
}

func TestEndedRunsForADeferredNode(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 2, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
		s := newSilencedSite(f, "host1", ncn.Controller)
		s.spec.Hosts = []string{"host1", "host2"}
		repair := s.AddFailingCheck(ncn.Shutdown, "host2")

		require.ErrorIs(t, s.run(t.Context()), lifecycle.Deferred)
		require.False(t, s.isSilenced.Load())

		repair()
		require.NoError(t, s.run(t.Context()))
		require.False(t, s.isSilenced.Load())
	})
}

func TestEndedSurvivesAnInterruptionAtEachStep(t *testing.T) {
	type interrupt func(context.Context) (_ context.Context, _ lifecycle.Option, trigger func())
	byChannel := func(option func(<-chan struct{}) lifecycle.Option) interrupt {
		return func(ctx context.Context) (context.Context, lifecycle.Option, func()) {
			stop := make(chan struct{})
			return ctx, option(stop), func() { close(stop) }
		}
	}
	interrupts := map[string]interrupt{
		"Ctrl-C":  byChannel(lifecycle.WithWindDown),
		"SIGTERM": byChannel(lifecycle.WithStop),
		"kill": func(ctx context.Context) (context.Context, lifecycle.Option, func()) {
			ctx, kill := context.WithCancel(ctx)
			return ctx, lifecycle.WithStop(nil), kill
		},
	}

	stride := int64(level.Size(3, 1, 1))
	for name, interrupt := range interrupts {
		for at, wasReached := int64(1), true; wasReached; at += stride {
			wasReached = false
			withSilence(t, fmt.Sprint(name, " at step ", at), func(t *testing.T, s *silencedSite) {
				ctx, option, trigger := interrupt(t.Context())
				var steps atomic.Int64
				err := s.run(ctx, option, lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventStep && steps.Add(1) == at {
						trigger()
					}
				}))
				wasReached = steps.Load() >= at
				if name == "Ctrl-C" {
					require.False(t, s.isSilenced.Load(), "no silence outlasts the command")
				}

				if err != nil {
					require.NoError(t, s.run(t.Context()))
				}

				require.False(t, s.isSilenced.Load())
				require.EqualValues(t, 1, s.patches.Load())
				require.Equal(t, 2, s.Machine("host1").BootCount())
				s.AssertInService(t)
			})
		}
	}
}

func TestEndedWhenTheJobIsStopped(t *testing.T) {
	rig.Subtest(t, "a drained worker pages", twoWorkers(), func(t *testing.T, f *rig.Fixture) {
		s := newSilencedSite(f, "worker1", ncn.Controller)
		s.spec.Op = ncn.OpMaintain

		require.Error(t, s.stopAfter("action-patch"))
		require.False(t, s.isSilenced.Load())

		require.NoError(t, s.run(t.Context()))
		require.False(t, s.isSilenced.Load())
		s.AssertInService(t)
	})
	withSilence(t, "a failure is a warning", func(t *testing.T, s *silencedSite) {
		s.isManagerDown.Store(true)
		var warning string

		err := s.stopAfter("action-patch", lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Warning {
				warning = e.Detail
			}
		}))

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.Contains(t, warning, "could not be undone")
		s.isManagerDown.Store(false)
		require.NoError(t, s.run(t.Context()))
		require.False(t, s.isSilenced.Load())
	})
	// Otherwise, the resumed run would depend on the script of the silence before its boot wait.
	withSilence(t, "a rebooting node stays silenced", func(t *testing.T, s *silencedSite) {
		stop := make(chan struct{})
		s.After("reboot", func() { close(stop) })

		require.Error(t, s.run(t.Context(), lifecycle.WithStop(stop)))
		require.True(t, s.isSilenced.Load())

		require.NoError(t, s.run(t.Context()))
		require.False(t, s.isSilenced.Load())
	})
	withSilence(t, "a patch that may still run stays silenced", func(t *testing.T, s *silencedSite) {
		ctx, kill := context.WithCancel(t.Context())
		s.OnCall(func(call fakes.Call) error {
			if call.Name == "action.patch" && ctx.Err() == nil {
				kill()
				return ctx.Err()
			}
			return nil
		}, nil)
		require.Error(t, s.run(ctx))

		stop := make(chan struct{})
		stopOnResume := lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventPlan && e.Node == "host1" {
				close(stop)
			}
		})
		require.Error(t, s.run(t.Context(), lifecycle.WithWindDown(stop), stopOnResume))

		require.True(t, s.isSilenced.Load())
		require.NoError(t, s.run(t.Context()))
	})
}

func TestInvalidEndedScript(t *testing.T) {
	tests := map[string]ncn.Action{
		"only the phase before-disruption": rig.AlwaysAction("a", ncn.Drained, ncn.Script{Run: "a", Ended: "b"}),
		"no-break space": rig.AlwaysAction(
			"a",
			ncn.BeforeDisruption,
			ncn.Script{Run: "a", Ended: "b\u00a0c"},
		),
	}
	for want, action := range tests {
		t.Run(want, func(t *testing.T) {
			err := (&ncn.Site{Actions: []ncn.Action{action}}).Check()

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, want)
		})
	}
}
