package fakes_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

// An injected fault that no call triggers fails the test, and so does a violated invariant.
func TestNewClusterReports(t *testing.T) {
	tb := &fakeTB{}
	cluster := fakes.NewCluster(tb, fakes.Layout{Workers: 1})
	cluster.Fail(fakes.PowerSet.On("ncn-w001").Times(2), lifecycle.Unavailable)
	cluster.RestrictWritesTo() // no node may be changed
	bmc := power.BMC{Host: cluster.Machine("ncn-w001").BMC()}
	_ = cluster.Power().SetBoot(t.Context(), bmc, power.Boot{Device: power.PXE})

	tb.runCleanups()

	require.Len(t, tb.errors, 2)
	require.Contains(t, tb.errors[0], "I10 broken")
	require.Contains(t, tb.errors[1], "no call triggered the injected fault")
}

type fakeTB struct {
	errors  []string
	cleanup []func()
}

func (ft *fakeTB) Helper() {}

func (ft *fakeTB) Cleanup(f func()) { ft.cleanup = append(ft.cleanup, f) }

func (ft *fakeTB) Errorf(format string, args ...any) {
	ft.errors = append(ft.errors, fmt.Sprintf(format, args...))
}

func (ft *fakeTB) runCleanups() {
	for _, f := range ft.cleanup {
		f()
	}
}
