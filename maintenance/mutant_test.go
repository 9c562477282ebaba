//go:build mutant

package maintenance_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/mutant"
	"github.com/ncnkit/lifecycle/maintenance"
)

// Each bug shows in a session that fails once: a host stays cordoned, or a plug-in runs twice.
func TestMutants(t *testing.T) {
	for name, want := range map[string][2]int{"": {0, 1}, "host-left-disabled": {1, 1}, "plug-in-run-twice": {0, 2}} {
		t.Run(name, func(t *testing.T) {
			mutant.Set(name)
			defer mutant.Set("")
			runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
				m, runs := s.newSessionService(ctx, s.Journal()), 0
				m.Plugins["count"] = maintenance.Plugin{Steps: func(maintenance.Task) ([]lifecycle.Step, error) {
					return []lifecycle.Step{
						{
							ID: "count", Effect: lifecycle.Idempotent,
							Do: func(context.Context) error { runs++; return nil },
						},
					}, nil
				}}
				session := mustParseSession(t, twoHosts)
				session.Hosts = []string{"ncn-w001"}
				session.Actions = append(session.Actions,
					maintenance.Action{Plugin: "count", Type: maintenance.ActionHost})
				s.broken["os_upgrade ncn-w001"] = true
				id, err := m.jobs().Submit(ctx, session)
				require.NoError(t, err)
				require.Equal(t, "MAINTENANCE_FAILED", waitForSession(t, m, id))
				out, err := m.Site.UnavailableNodes(ctx)
				require.NoError(t, err)
				s.clearFailures()
				require.NoError(t, m.jobs().Retry(ctx, id))
				waitForSession(t, m, id) // a host that is cordoned is not begun again
				require.Equal(t, want, [2]int{len(out), runs})
			})
		})
	}
}
