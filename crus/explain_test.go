package crus_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
)

func TestInvalidRegistrationHasSlurmsReason(t *testing.T) {
	tests := map[string]struct {
		replacesReason bool
		want           string
	}{
		"Slurm replaces the reason": {
			replacesReason: true,
			want:           `INVALID_REG: Low RealMemory \(reported:500.*slurmd -C`,
		},
		"Slurm keeps the reason": {want: `INVALID_REG; .*slurmctld log.*slurmd -C`},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
				sc.ConfigureSlurm(computemodel.SlurmConfig{ReplacesReason: tt.replacesReason})
				sc.SetBootFault(sc.nodes[1], memcompute.LowMemory)

				err := sc.runSession()

				requireFailed(t, err, sc.nodes[1])
				require.ErrorIs(t, err, lifecycle.Incomplete)
				require.Regexp(t, tt.want, err.Error())
				require.Less(t, strings.Count(err.Error(), "RealMemory"), 2)
				require.Equal(t, sc.nodes[1:], sc.outOfServiceNodes())
			})
		})
	}
}

// The mark of the failure replaces the reason in Slurm, so only the error keeps it.
func TestNodeThatDoesNotComeBackHasSlurmsReason(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.useScontrolReboot(slurmForReboots)
		sc.SetBootFault(sc.nodes[0], memcompute.NeverBoots)

		err := sc.runSession()

		require.ErrorContains(t, err, "NOT_RESPONDING: reboot issued : reboot timed out")
	})
}

func TestFailedBootHasSlurmsState(t *testing.T) {
	runScenario(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.SetBootFault(sc.nodes[0], memcompute.NeverBoots)

		err := sc.runSession()

		require.ErrorContains(t, err, "NOT_RESPONDING")
	})
}

func TestFailedCheckHasSlurmsReason(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.Health = func(_ context.Context, node string) error {
			sc.Drain(node, "NHC: no GPU")
			return errors.New("exit status 1")
		}

		err := sc.runSession()

		require.ErrorContains(t, err, "NHC: no GPU")
	})
}

func TestJobThatHangsInCompletingIsNamedInTheError(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.HangJob(sc.nodes[0], "4711")
		sc.session.DrainTimeout = time.Hour

		require.Regexp(t, `job 4711 .*COMPLETING.*State=DOWN`, sc.runSession())

		sc.requireBoots(0, sc.nodes[0])
		sc.requireBoots(1, sc.nodes[1])
	})
}

func TestAdviceForAHungJobEndsTheWait(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.HangJob(sc.nodes[0], "4711")
		sc.session.DrainTimeout = time.Hour
		var isAdvised atomic.Bool
		observe := func(e lifecycle.Event) {
			if strings.Contains(e.Detail, "job 4711") && strings.Contains(e.Detail, "State=DOWN") {
				isAdvised.Store(true)
			}
		}

		result := make(chan error, 1)
		go func() { result <- runSession(t, sc.cluster, sc.session, lifecycle.WithObserver(observe)) }()
		time.Sleep(2 * time.Minute)
		require.False(t, isAdvised.Load(), "an epilog may take that long")

		time.Sleep(10 * time.Minute) // longer than an epilog should take
		require.True(t, isAdvised.Load())

		sc.SetDownInSlurm(sc.nodes[0], "hung_proc")
		require.NoError(t, <-result)
		sc.requireBoots(1, sc.nodes...)
	})
}
