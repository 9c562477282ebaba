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
	runScenario(t, size{nodes: 30, step: 3}, func(t *testing.T, sc *scenario) {
		for _, node := range sc.nodes {
			sc.SetBootFault(node, memcompute.NeverBoots)
		}
		sc.session.ID = "ticket-1"
		sc.session.Journal = sc.cluster.Journal()
		require.ErrorIs(t, crus.Run(t.Context(), sc.session), lifecycle.Incomplete)
		out := sc.outOfServiceNodes()

		for range 3 {
			require.ErrorIs(t, crus.Run(t.Context(), sc.session), lifecycle.Incomplete)
		}

		require.Len(t, sc.outOfServiceNodes(), len(out))
	})
}

func TestRunRepeatedAfterFailureAndSuccess(t *testing.T) {
	runScenario(t, size{nodes: 9, step: 3}, func(t *testing.T, sc *scenario) {
		sc.session.ID = "ticket-1"
		sc.session.Journal = nil
		require.ErrorIs(t, crus.Run(t.Context(), sc.session), lifecycle.Invalid)

		sc.session.Journal = sc.cluster.Journal()
		sc.session.Health = func(context.Context, string) error { return errors.New("monitoring is unreachable") }
		require.Error(t, crus.Run(t.Context(), sc.session))

		sc.session.Health = func(context.Context, string) error { return nil }
		require.NoError(t, crus.Run(t.Context(), sc.session))
		require.Empty(t, sc.outOfServiceNodes())

		writes := len(sc.cluster.Calls())
		require.NoError(t, crus.Run(t.Context(), sc.session))
		require.Len(t, sc.cluster.Calls(), writes)
	})
}

func TestFailureAfterARebootIsNotTemporary(t *testing.T) {
	runScenario(t, size{nodes: 9, step: 3}, func(t *testing.T, sc *scenario) {
		sc.session.Health = func(context.Context, string) error { return lifecycle.Unavailable.Errorf("no response") }
		sc.session.ID = "ticket-1"
		sc.session.Journal = sc.cluster.Journal()

		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(crus.Run(t.Context(), sc.session)))
	})
}
