package recovery_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const outageTimeout = 2 * time.Hour

// forEachBreakage runs test twice. Its breakCalls makes an operation fail, or hang, for good.
func forEachBreakage(t *testing.T, layout fakes.Layout, test func(f *rig.Fixture, breakCalls func(fakes.Op))) {
	for _, how := range []string{"calls fail", "calls hang"} {
		rig.Subtest(t, how, layout, func(_ *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.Site.Timeouts.Outage = outageTimeout
			test(f, func(op fakes.Op) {
				if calls := op.On("").Times(1 << 30); how == "calls hang" {
					f.Hang(calls)
				} else {
					f.Fail(calls, lifecycle.Unavailable)
				}
			})
		})
	}
}

// requireStoppedAfterOutageTimeout allows for the steps that do not need the service, and for the
// interval of the probes.
func requireStoppedAfterOutageTimeout(t *testing.T, err error, outageStart time.Time) {
	t.Helper()
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	require.WithinDuration(t, outageStart.Add(outageTimeout), time.Now(), outageTimeout/10)
}

func TestOutageTimeoutIsTheTotalWhenTheLockTableCannotBeWritten(t *testing.T) {
	forEachBreakage(t, rig.PlainLayout(), func(f *rig.Fixture, breakCalls func(fakes.Op)) {
		var start time.Time
		f.After("admit", func() { start = time.Now(); breakCalls(fakes.KubeUpdateObject) })

		err := f.Run(ncn.OpRebuild, "worker1")

		requireStoppedAfterOutageTimeout(f.T, err, start)
	})
}

// The join waits for an hour before it fails.
func TestOutageTimeoutIncludesTheWaitOfTheStep(t *testing.T) {
	forEachBreakage(t, rig.PlainLayout(), func(f *rig.Fixture, breakCalls func(fakes.Op)) {
		var start time.Time
		f.After("boot", func() { start = time.Now(); breakCalls(fakes.KubeRead) })

		err := f.Run(ncn.OpRebuild, "worker1")

		requireStoppedAfterOutageTimeout(f.T, err, start)
	})
}

// The wait for CFS has a timeout of four hours.
func TestOutageTimeoutEndsALongerWait(t *testing.T) {
	forEachBreakage(t, rig.SmallestCSM(), func(f *rig.Fixture, breakCalls func(fakes.Op)) {
		var start time.Time
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && e.Summary == "wait until ncn-w002 is configured" {
				start = time.Now()
				breakCalls(fakes.CFSRead)
			}
		}

		err := f.Run(ncn.OpRebuild, "ncn-w002")

		requireStoppedAfterOutageTimeout(f.T, err, start)
	})
}

func TestOutageTimeoutIsTheTotalOfAllSteps(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		const first = 90 * time.Minute
		f.Site.PollInterval, f.Site.Timeouts.Outage = 20*time.Second, outageTimeout
		var firstStart, secondStart atomic.Pointer[time.Time]
		f.OnCall(func(c fakes.Call) error {
			switch c.By.Step {
			case "boot-script":
				firstStart.CompareAndSwap(nil, new(time.Now()))
			case "disarm":
				secondStart.CompareAndSwap(nil, new(time.Now()))
			}
			isInFirst := firstStart.Load() != nil && time.Since(*firstStart.Load()) < first
			if strings.HasPrefix(string(c.Op), "bss.") && (isInFirst || secondStart.Load() != nil) {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)

		err := f.Run(ncn.OpRebuild, "ncn-w002")

		requireStoppedAfterOutageTimeout(t, err, secondStart.Load().Add(-first))
		require.ErrorContains(t, err, "armed", "the operator must learn that another boot erases the node")
		f.OnCall(nil, nil)
	})
}

func TestSlowStepDoesNotUseUpTheOutageTimeout(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.Site.PollInterval, f.Site.Timeouts.Outage = 20*time.Second, 20*time.Minute
		var end atomic.Pointer[time.Time]
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && e.Step == "disarm" {
				time.Sleep(time.Hour)
				end.Store(new(time.Now().Add(15 * time.Minute)))
			}
		}
		f.OnCall(func(c fakes.Call) error {
			if strings.HasPrefix(string(c.Op), "bss.") && end.Load() != nil && time.Now().Before(*end.Load()) {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)

		require.NoError(t, f.Run(ncn.OpRebuild, "ncn-w002"))
	})
}
