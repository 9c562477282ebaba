package fakes_test

import (
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

// An injected fault that no call triggers fails the test, and so does a violated invariant.
func TestNewClusterReports(t *testing.T) {
	tb := &fakeTB{}
	w := fakes.NewCluster(tb, fakes.Layout{Workers: 1})
	w.Fail(fakes.PowerSet.On("ncn-w001").Times(2), lifecycle.Unavailable)
	w.RestrictWritesTo()
	_ = w.Power().SetBoot(t.Context(), power.BMC{Host: w.Machine("ncn-w001").BMC()}, power.Boot{Device: power.PXE})
	tb.runCleanups()
	if len(tb.errors) != 2 {
		t.Errorf("want the broken I10 and the fault that never fired, got %v", tb.errors)
	}
}

type fakeTB struct {
	errors  []string
	cleanup []func()
}

func (ft *fakeTB) Helper() {}

func (ft *fakeTB) Cleanup(f func()) { ft.cleanup = append(ft.cleanup, f) }

func (ft *fakeTB) Errorf(format string, args ...any) {
	ft.errors = append(ft.errors, format)
}

func (ft *fakeTB) runCleanups() {
	for _, f := range ft.cleanup {
		f()
	}
}
