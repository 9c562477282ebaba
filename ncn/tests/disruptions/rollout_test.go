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

// An administrator takes 3 of 10 nodes out of service while the other 7 are being rebuilt. Within
// one poll, the rollout stops starting nodes, and it continues when they return.
func TestRolloutWaitsForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 10})
		site := cluster.Site()
		var hosts []string
		for i := range 10 {
			hosts = append(hosts, fmt.Sprintf("ncn-w%03d", i+1))
		}

		const poll = 10 * time.Second
		var takenOut, returned time.Time
		var mu sync.Mutex
		begun := map[string]time.Time{}
		r := scheduler.Rollout{ID: "r1", Rollout: rollout.Rollout{
			Policy: rollout.Policy{MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 3}},
			Hosts:  hosts[:7], Unavailable: fakeaccess.ClusterOf(cluster).UnavailableNodes, PollInterval: poll,
			Plan: func(ctx context.Context, host string) (*lifecycle.Plan, error) {
				mu.Lock()
				begun[host] = time.Now()
				mu.Unlock()
				return rig.PlanHost(ctx, site.Host(host), ncn.OpRebuild, ncn.Worker)
			},
			Planner: rig.PlannerOf(site),
		}}

		time.AfterFunc(8*time.Minute, func() {
			takenOut = time.Now()
			cluster.TakeOutOfService("ops", "a broken switch", hosts[7:]...)
		})
		time.AfterFunc(3*time.Hour, func() {
			returned = time.Now()
			cluster.ReturnToService(hosts...)
		})

		var waits []string
		require.NoError(t, r.Run(t.Context(), engine.WithJournal(cluster.Journal()),
			lifecycle.WithObserver(func(e lifecycle.Event) {
				if e.Type == lifecycle.EventWait && e.Run == "" {
					waits = append(waits, e.Detail)
				}
			})))

		for host, at := range begun {
			isTooEarly := at.After(takenOut.Add(poll)) && at.Before(returned)
			require.False(t, isTooEarly, "%s was started at %v, between %v and %v",
				host, at, takenOut, returned)
			require.Equal(t, rig.ReinstalledOnce, cluster.Machine(host).Generation(), host)
		}
		require.Len(t, begun, 7)
		require.Contains(t, fmt.Sprint(waits), "ops")
	})
}
