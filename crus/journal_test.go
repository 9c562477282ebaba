package crus_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
)

func TestInterruptedSessionWithoutAJournalStrandsNoNode(t *testing.T) {
	tests := map[string]func(context.Context, crus.Session) error{
		"Run": func(ctx context.Context, s crus.Session) error { return crus.Run(ctx, s) },
		"Kind": func(ctx context.Context, s crus.Session) error {
			return job.New(nil, crus.Kind(s)).Run(ctx, s.Spec)
		},
	}
	for name, run := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, compute := newTestCluster(t, 4)
				compute.KeepAllNodesBusy(time.Hour)
				session := crus.Session{Spec: spec, Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()}
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
				defer cancel()

				err := run(ctx, session)

				require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
				require.Empty(t, cluster.Calls())
			})
		})
	}
}
