package disruptions_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// An administrator takes 7 of 10 nodes out in the middle of a rollout of rebuilds: nothing is
// started any more within one poll, and all continues when they return.
func TestRolloutWaitsForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 10})
		site := cluster.Site()
		var hosts []string
		for i := range 10 {
			hosts = append(hosts, fmt.Sprintf("ncn-w%03d", i+1))
		}
		const poll = 10 * time.Second
		var took, returned time.Time
		var mu sync.Mutex
		begun := map[string]time.Time{}
		r := scheduler.Rollout{ID: "r1", Rollout: rollout.Rollout{
			Policy: rollout.Policy{MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 3}},
			Hosts:  hosts[:7], Unavailable: fakeaccess.ClusterOf(cluster).UnavailableNodes, PollInterval: poll,
			Plan: func(ctx context.Context, h string) (*lifecycle.Plan, error) {
				mu.Lock()
				begun[h] = time.Now()
				mu.Unlock()
				return rig.PlanHost(ctx, site.Host(h), ncn.OpRebuild, ncn.Worker)
			},
			Planner: rig.PlannerOf(site),
		}}
		time.AfterFunc(8*time.Minute, func() {
			took = time.Now()
			cluster.TakeOutOfService("ops", "a broken switch", hosts[7:]...)
		})
		time.AfterFunc(3*time.Hour, func() {
			returned = time.Now()
			cluster.ReturnToService(hosts...)
		})
		var why []string
		require.NoError(t, r.Run(t.Context(), engine.WithJournal(cluster.Journal()),
			lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventWait && e.Run == "" {
					why = append(why, e.Detail)
				}
			})))
		for h, at := range begun {
			require.False(t, at.After(took.Add(poll)) && at.Before(returned), "%s was started at %v, between %v and %v",
				h, at, took, returned)
			require.Equal(t, 2, cluster.Machine(h).Generation(), h)
		}
		require.Len(t, begun, 7)
		require.Contains(t, fmt.Sprint(why), "ops")
	})
}
