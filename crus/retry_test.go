package crus_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/job"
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

func TestJobServiceAgreesWithRunOnWhetherARetryIsSafe(t *testing.T) {
	for name, opts := range map[string][]job.Option{"with an ID": {job.WithID("ticket-1")}, "without an ID": nil} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, size{nodes: 3, step: 3}, func(t *testing.T, sc *scenario) {
				sc.session.Health = func(context.Context, string) error { return lifecycle.Unavailable.Errorf("down") }
				sc.session.Journal = sc.cluster.Journal()

				err := job.New(sc.session.Journal, crus.Kind(sc.session)).Run(t.Context(), sc.session.Spec, opts...)

				require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err), "a retry would reboot the nodes again")
			})
		})
	}
}

func TestInterruptedSessionIsTemporaryOnlyWithAnID(t *testing.T) {
	for id, want := range map[string]lifecycle.Kind{"ticket-1": lifecycle.Timeout, "": lifecycle.Incomplete} {
		t.Run(string(want), func(t *testing.T) {
			runScenario(t, size{nodes: 3, step: 3}, func(t *testing.T, sc *scenario) {
				sc.session.ID = id
				sc.session.Journal = sc.cluster.Journal()
				for _, node := range sc.nodes {
					sc.RunJobs(node, time.Hour) // no node is rebooted before the deadline
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				require.Equal(t, want, lifecycle.KindOf(crus.Run(ctx, sc.session)))
			})
		})
	}
}
