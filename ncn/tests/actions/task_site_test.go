package actions_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// Before it patches a load balancer, an action asks whether a worker behind it is healthy. The
// platform's mandatory check says no, and must also say so inside the action.
func TestActionOnAStandaloneHostSeesThePlatformsChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Standalone: 1, Fast: true}).Site()
		worker := firstNodeWithRole(t, site, lifecycle.Worker)
		site.Platform.Checks = append(site.Platform.Checks, ncn.Check{
			Name: "fabric", Before: ncn.Return, Waiver: ncn.Mandatory, Roles: []lifecycle.Role{ncn.Worker},
			Run: func(context.Context, ncn.Task) error { return errors.New("the fabric link is down") },
		})
		inAction := errors.New("the action did not run")
		site.Actions = append(site.Actions, ncn.Action{
			Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest,
			Do: ncn.Func(func(ctx context.Context, task ncn.Task) error {
				inAction = ncn.CheckHealthy(ctx, task.Site().Host(worker))
				return nil
			}),
		})
		require.ErrorContains(t, ncn.CheckHealthy(t.Context(), site.Host(worker)), "the fabric link is down")

		require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1"), ncn.WithAction("patch", nil)))

		require.ErrorContains(t, inAction, "the fabric link is down")
	})
}

// A check that predicts a drain must use the site's drain policy, whichever operation runs it.
func TestCheckOfAValidationSeesTheSitesDrainPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Kubeadm: true, Fast: true}).Site()
		site.Drain = ncn.DrainArgs{KeepEmptyDir: true}
		var seen *ncn.DrainArgs
		site.Checks = append(site.Checks, ncn.Check{
			Name: "drainable", Before: ncn.Return, Ops: []ncn.Op{ncn.OpValidate},
			Run: func(_ context.Context, task ncn.Task) error {
				seen = new(task.Site().Drain)
				return nil
			},
		})

		require.NoError(t, ncn.Validate(t.Context(), site.Host(firstNodeWithRole(t, site, lifecycle.Worker))))

		require.Equal(t, &site.Drain, seen)
	})
}

// A job without a journal keeps one in memory, which is not a setting of the site.
func TestActionSeesTheCallersJournalAndInstaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Standalone: 1, Fast: true}).Site()
		site.Journal = nil
		require.NotNil(t, site.Installer)
		var seen *ncn.Site
		site.Actions = append(site.Actions, ncn.Action{
			Name: "look", Phase: ncn.Drained, Applies: ncn.OnRequest,
			Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
				seen = task.Host.Site()
				return nil
			}),
		})

		require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1"), ncn.WithAction("look", nil)))

		require.Nil(t, seen.Journal)
		require.NotNil(t, seen.Installer)
	})
}

func firstNodeWithRole(t *testing.T, site *ncn.Site, role lifecycle.Role) string {
	t.Helper()
	nodes, err := site.Inventory.Nodes(t.Context())
	require.NoError(t, err)
	for _, n := range nodes {
		if n.Role == role {
			return n.Name
		}
	}
	t.Fatalf("the site has no %s", role)
	return ""
}
