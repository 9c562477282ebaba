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
)

func TestInvalidRegistrationHasSlurmsReason(t *testing.T) {
	for replacesReason, want := range map[bool]string{
		true:  `INVALID_REG: Low RealMemory \(reported:500.*slurmd -C`,
		false: `INVALID_REG; .*slurmctld log.*slurmd -C`,
	} {
		runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
			c.ConfigureSlurm(memcompute.SlurmConfig{ReplacesReason: replacesReason})
			c.SetBootFault(c.nodes[1], memcompute.LowMemory)
			err := c.runSession()
			requireFailed(t, err, c.nodes[1])
			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.Regexp(t, want, err.Error())
			require.Less(t, strings.Count(err.Error(), "RealMemory"), 2)
			require.Equal(t, c.nodes[1:], c.outOfServiceNodes())
		})
	}
}

// The mark of the failure replaces the reason in Slurm, so only the error keeps it.
func TestNodeThatDoesNotComeBackHasSlurmsReason(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.useScontrolReboot(slurmForReboots)
		c.SetBootFault(c.nodes[0], memcompute.NeverBoots)
		require.ErrorContains(t, c.runSession(), "NOT_RESPONDING: reboot issued : reboot timed out")
	})
}

func TestFailedBootHasSlurmsState(t *testing.T) {
	runScenario(t, 1, 1, func(t *testing.T, c *scenario) {
		c.SetBootFault(c.nodes[0], memcompute.NeverBoots)
		require.ErrorContains(t, c.runSession(), "NOT_RESPONDING")
	})
}

func TestFailedCheckHasSlurmsReason(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.Health = func(_ context.Context, x string) error {
			c.Drain(x, "NHC: no GPU")
			return errors.New("exit status 1")
		}
		require.ErrorContains(t, c.runSession(), "NHC: no GPU")
	})
}

func TestJobThatHangsInCompletingIsNamedInTheError(t *testing.T) {
	runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
		c.HangJob(c.nodes[0], "4711")
		c.s.DrainTimeout = time.Hour
		require.Regexp(t, `job 4711 .*COMPLETING.*State=DOWN`, c.runSession())
		c.requireBoots(0, c.nodes[0])
		c.requireBoots(1, c.nodes[1])
	})
}

func TestAdviceForAHungJobEndsTheWait(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.HangJob(c.nodes[0], "4711")
		c.s.DrainTimeout = time.Hour
		var isAdvised atomic.Bool
		observe := func(e lifecycle.Event) {
			if strings.Contains(e.Detail, "job 4711") && strings.Contains(e.Detail, "State=DOWN") {
				isAdvised.Store(true)
			}
		}
		result := make(chan error, 1)
		go func() { result <- runSession(t, c.w, c.s, lifecycle.WithObserver(observe)) }()
		time.Sleep(2 * time.Minute)
		require.False(t, isAdvised.Load(), "an epilog may take that long")
		time.Sleep(10 * time.Minute)
		require.True(t, isAdvised.Load())
		c.SetDownInSlurm(c.nodes[0], "hung_proc")
		require.NoError(t, <-result)
		c.requireBoots(1, c.nodes...)
	})
}
