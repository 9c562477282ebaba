package maintenance_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// A second rebuild of a node that waits in an open job is refused, or joins that job.
func TestOneAdmissionRule(t *testing.T) {
	hosts := []string{"ncn-w001"}
	image, _ := fakes.CSM16.NextImages()
	specs := map[string]job.Spec{
		"job":     ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.Worker},
		"upgrade": ncn.Spec{Op: ncn.OpUpgrade, Hosts: hosts, Role: ncn.Worker, Image: &image},
		"REST": ncn.Spec{
			Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.AnyRole, Policy: rollout.Policy{MaxConcurrent: 1},
		},
		"session": maintenance.Session{
			Hosts: hosts, State: maintenance.StateWaiting, StartAt: maintenance.Time{Time: time.Unix(1, 0)},
			Workflow: "rebuild",
		},
	}

	for first := range specs {
		t.Run(first, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				cluster := newTestCluster(t, fakes.Layout{Masters: 3, Workers: 3})
				id, err := newJobs(cluster.Site()).Submit(ctx, specs[first])
				require.NoError(t, err)

				for second, spec := range specs {
					other, err := newJobs(cluster.Site()).Submit(ctx, spec)
					if second == first {
						require.NoError(t, err)
						require.Equal(t, id, other)
					} else {
						require.ErrorIs(t, err, lifecycle.Conflict, second)
					}
				}

				err = ncn.Rebuild(ctx, cluster.Site().Host(hosts[0]), ncn.Worker)
				if first == "job" { // the operation has an equal spec
					require.NoError(t, err)
				} else {
					require.ErrorIs(t, err, lifecycle.Conflict)
				}

				require.NoError(t, newJobs(cluster.Site()).Execute(ctx, id))
				require.Equal(t, rig.ReinstalledOnce, cluster.Machine(hosts[0]).Generation())
			})
		})
	}
}

// A canceled rebuild leaves an erased node cordoned, and here also off. After a reboot, a new
// rebuild takes that cordon over, and returns the node to service. A rolling reboot waits for the
// uncordon.
func TestRebuildJobAfterACanceledRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Masters: 3, Workers: 3})
		jobs := newJobs(cluster.Site())
		hosts := []string{"ncn-w001"}
		rolling := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 1}}
		isCordoned := func() bool { node, _ := cluster.Kubernetes().Node(hosts[0]); return node.Unschedulable }
		run := func(spec ncn.Spec, id string) lifecycle.State {
			ctx, stop := context.WithTimeout(ctx, 10*time.Hour)
			defer stop()
			return lifecycle.StateOf(jobs.Run(ctx, spec, job.WithID(id)))
		}

		var canceled error
		cancel := sync.OnceFunc(func() { canceled = jobs.Cancel(ctx, "first", "a mistake") })
		cluster.OnCall(func(c fakes.Call) error {
			if c.By.Step == "power-off" {
				cancel()
			}
			return nil
		}, nil)
		rebuild := ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.Worker, Policy: rolling}
		require.Equal(t, lifecycle.StateCanceled, run(rebuild, "first"))
		require.NoError(t, canceled)
		require.True(t, isCordoned())

		rollingReboot := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Policy: rolling}
		require.Equal(t, lifecycle.StateDeferred, run(rollingReboot, "waits"))
		require.NoError(t, jobs.Cancel(ctx, "waits", "rebuild it"))

		reboot := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts}
		require.Equal(t, lifecycle.StateFailed, run(reboot, "on"), "partially rebuilt")
		require.True(t, cluster.Machine(hosts[0]).IsUp())
		require.True(t, isCordoned())

		require.Equal(t, lifecycle.StateDone, run(rebuild, "second"))
		require.False(t, isCordoned())
	})
}

func TestSessionThatCannotRunIsRefused(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 2}).Site()
	tests := map[string]ncn.Spec{
		"a workflow with a policy":    {Op: ncn.OpReboot, Policy: rollout.Policy{Canary: 1}},
		"a workflow for another role": {Op: ncn.OpRebuild, Role: ncn.Worker},
	}

	for name, workflow := range tests {
		t.Run(name, func(t *testing.T) {
			jobs := job.New(nil, maintenance.Kind(maintenance.Config{
				Site: site, Workflows: map[string]ncn.Spec{"own": workflow},
			}))

			_, err := jobs.Submit(t.Context(), newSession("own", nil, "ncn-w001", "ncn-m002"))

			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}

func TestSessionWithAMalformedPluginIsRefused(t *testing.T) {
	cluster := &testCluster{Cluster: fakes.NewCluster(t, fakes.Layout{Workers: 2})}
	for name, work := range map[string]ncn.Work{"empty script": ncn.Script{}, "nil function": ncn.Func(nil)} {
		t.Run(name, func(t *testing.T) {
			site := siteWithPlugins(cluster, newPlugin("flash", ncn.Drained, work))

			_, err := newJobs(site).Preview(t.Context(), newSession(defaultWorkflow, site.Actions, "ncn-w001"))

			require.ErrorIs(t, err, lifecycle.Invalid)
		})
	}
}
