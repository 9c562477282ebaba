//go:build mutant

package mutant_test

import (
	"cmp"
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// The session fails twice: before its first change, and after its first plug-in. With a bug, the
// unchanged host stays cordoned, or the first plug-in runs twice.
func TestMutantsOfSessions(t *testing.T) {
	type result struct{ leftOut, runs int }
	resultsByBug := map[string]result{
		"":                   {leftOut: 0, runs: 1},
		"host-left-disabled": {leftOut: 1, runs: 1},
		"plug-in-run-twice":  {leftOut: 0, runs: 2},
	}
	for name, want := range resultsByBug {
		t.Run(cmp.Or(name, "no bug"), func(t *testing.T) {
			mutant.Set(name)
			defer mutant.Set("")

			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := fakes.NewCluster(t, fakes.Layout{Workers: 2}).Site()
				var got result
				broken := "count"
				failIfBroken := func(name string) error {
					if name == broken {
						return lifecycle.Precondition.Errorf("%s is broken", name)
					}
					return nil
				}
				count := func(ncn.Task) []lifecycle.Step {
					return []lifecycle.Step{{
						Effect:       lifecycle.Idempotent,
						Precondition: func(context.Context) error { return failIfBroken("count") },
						Do:           func(context.Context) error { got.runs++; return nil },
					}}
				}
				site.Actions = []ncn.Action{
					{Name: "count", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Steps(count)},
					newAction("upgrade", func(context.Context, ncn.Task) error { return failIfBroken("upgrade") }),
				}

				var session maintenance.Session
				require.NoError(t, session.Merge([]byte(`{"hosts": ["ncn-w001"], "state": "MAINTENANCE",
					"workflow": "default", "maintenance_at": "1999-01-01 00:00:00", "metadata": {},
					"actions": [{"plugin": "count", "type": "host"}, {"plugin": "upgrade", "type": "host"}]}`)))
				jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{Site: site}))

				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(jobs.Run(ctx, session, job.WithID(jobID))))
				out, err := site.UnavailableNodes(ctx)
				require.NoError(t, err)
				got.leftOut = len(out)

				broken = "upgrade"
				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(continueJob(ctx, jobs, jobID)))

				broken = ""
				require.NoError(t, continueJob(ctx, jobs, jobID))

				require.Equal(t, want, got)
			})
		})
	}
}
