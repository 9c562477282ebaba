package crus_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

func TestRetryDoesNotRenewTheFailureBudget(t *testing.T) {
	runScenario(t, 30, 3, func(t *testing.T, c *scenario) {
		for _, node := range c.nodes {
			c.SetBootFault(node, memcompute.NeverBoots)
		}
		c.s.ID, c.s.Journal = "ticket-1", c.w.Journal()
		require.Error(t, crus.Run(t.Context(), c.s))
		out := c.outOfServiceNodes()
		for range 3 {
			require.Error(t, crus.Run(t.Context(), c.s))
		}
		require.Len(t, c.outOfServiceNodes(), len(out))
	})
}

func TestRunRepeatedAfterFailureAndSuccess(t *testing.T) {
	runScenario(t, 9, 3, func(t *testing.T, c *scenario) {
		c.s.ID, c.s.Journal = "ticket-1", nil
		require.ErrorIs(t, crus.Run(t.Context(), c.s), lifecycle.Invalid)
		c.s.Journal = c.w.Journal()
		c.s.Health = func(context.Context, string) error { return errors.New("monitoring is unreachable") }
		require.Error(t, crus.Run(t.Context(), c.s))

		c.s.Health = func(context.Context, string) error { return nil }
		require.NoError(t, crus.Run(t.Context(), c.s))
		require.Empty(t, c.outOfServiceNodes())

		writes := len(c.w.Calls())
		require.NoError(t, crus.Run(t.Context(), c.s))
		require.Len(t, c.w.Calls(), writes)
	})
}

func TestFailureAfterARebootIsNotTemporary(t *testing.T) {
	runScenario(t, 9, 3, func(t *testing.T, c *scenario) {
		c.s.Health = func(context.Context, string) error { return lifecycle.Unavailable.Errorf("no response") }
		c.s.ID, c.s.Journal = "ticket-1", c.w.Journal()

		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(crus.Run(t.Context(), c.s)))
	})
}
