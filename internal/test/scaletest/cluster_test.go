package scaletest_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// hostCost is the cost of a job, divided by the number of its hosts.
type hostCost struct {
	Calls    float64 // to the cluster, of all transports
	Commands float64 // over SSH
	Records  float64 // and run summaries, read from the journal
	Pods     float64 // in lists
}

func measureRebuild(t *testing.T, workers, width int) (cost hostCost) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: workers})
		site := cluster.Site()
		j := &countedJournal{Journal: site.Journal}
		kubeAPI := &countedKube{API: site.Kube}
		site.Journal = j
		site.Kube = kubeAPI

		var calls, commands atomic.Int64
		cluster.OnCall(func(c fakes.Call) error {
			calls.Add(1)
			if c.Op == fakes.Exec {
				commands.Add(1)
			}
			return nil
		}, nil)

		spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: workerNames(workers), Role: ncn.Worker}
		spec.Policy.MaxConcurrent = width
		require.NoError(t, job.New(j, ncn.Kind(site)).Run(t.Context(), spec))

		perHost := func(n *atomic.Int64) float64 { return float64(n.Load()*10/int64(workers)) / 10 }
		cost = hostCost{
			Calls:    perHost(&calls),
			Commands: perHost(&commands),
			Records:  perHost(&j.items),
			Pods:     perHost(&kubeAPI.pods),
		}
	})
	return cost
}

func TestRebuildJobIsLinear(t *testing.T) {
	const maxConcurrent = 3
	hosts := level.Sample(5, 15)

	few := measureRebuild(t, hosts, maxConcurrent)
	many := measureRebuild(t, 4*hosts, maxConcurrent)

	assert.LessOrEqual(t, many.Records, few.Records*1.25+10, "records read per host")
	assert.LessOrEqual(t, many.Commands, few.Commands*1.25, "SSH commands per host")
	assert.LessOrEqual(t, many.Calls, few.Calls*1.25, "calls per host")
	assert.LessOrEqual(t, many.Pods, few.Pods*1.25, "pods listed per host")
}

// A session that is waiting for its start time has no reason to poll Kubernetes.
func TestWaitingSessionDoesNotListAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Workers: 3}).Site()
		kubeAPI := &countedKube{API: site.Kube}
		site.Kube = kubeAPI
		jobs := job.New(site.Journal, maintenance.Kind(maintenance.Config{Site: site}))

		require.NoError(t, jobs.Run(t.Context(), newSession(time.Now().Add(24*time.Hour))))

		require.LessOrEqual(t, kubeAPI.nodeLists.Load(), int64(50), "lists of all Nodes")
	})
}

func newSession(at time.Time) maintenance.Session {
	return maintenance.Session{
		Hosts: workerNames(1), State: "MAINTENANCE", StartAt: maintenance.Time{Time: at}, Workflow: "default",
	}
}
