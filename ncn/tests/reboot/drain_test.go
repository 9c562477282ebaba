package reboot_test

import (
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// addBlockingBudget adds a disruption budget that allows no eviction of the StatefulSet pods on the
// node.
func addBlockingBudget(k memkube.Admin, node string) {
	k.AddWorkload(memkube.Workload{Kind: "StatefulSet", Namespace: "user", Name: "db", Replicas: 1, On: []string{node}})
	k.AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{Namespace: "user", Name: "db-never"}, MaxUnavailable: "0",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": "db"}}})
}

func TestDrainAndUncordon(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		host := f.Cluster.Site().Host("ncn-w001")
		p, err := ncn.PredictDrain(t.Context(), host)
		require.NoError(t, err)
		require.False(t, p.IsNodeDrained())

		require.NoError(t, ncn.Drain(t.Context(), host))
		require.True(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
		p, err = ncn.PredictDrain(t.Context(), host)
		require.NoError(t, err)
		require.True(t, p.IsNodeDrained())
		out, err := f.Cluster.Site().UnavailableNodes(t.Context())
		require.NoError(t, err)
		require.Len(t, out, 1)
		require.Equal(t, "ncn-w001", out[0].Host)

		require.NoError(t, ncn.Uncordon(t.Context(), host))
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

// A worker that was removed from Kubernetes is out, though Kubernetes does not list it.
func TestUnavailableNodesIncludeRemovedNodes(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().RemoveNode("ncn-w001")
		out, err := f.Site.UnavailableNodes(t.Context())
		require.NoError(t, err)
		require.Equal(t, []lifecycle.Disruption{{Host: "ncn-w001", Reason: "not in Kubernetes"}}, out)
	})
}

// The blocking pod is reported within one poll, and named in the error at the deadline. The node is
// then uncordoned.
func TestDrainBlocked(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		addBlockingBudget(f.Kubernetes(), "ncn-w001")
		before := rig.KubeNode(t, f.Kubernetes(), "ncn-w001")
		began := time.Now()
		var told time.Duration
		site := f.Site
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait && told == 0 &&
				containsAll(e.Detail, "user/db-0", "db-never", "StatefulSet/db") {
				told = time.Since(began)
			}
		}
		err := ncn.Drain(
			t.Context(),
			site.Host("ncn-w001"),
			ncn.Spec{
				Drain: &ncn.DrainArgs{
					Policy:  kube.Policy{EmptyDir: true},
					Timeout: lifecycle.Duration(2 * time.Minute),
				},
			},
		)
		require.ErrorIs(t, err, lifecycle.Timeout)
		var stuck *kube.StuckError
		require.ErrorAs(t, err, &stuck)
		require.Len(t, stuck.Blockers, 1)
		require.Equal(t, "user/db-0", stuck.Blockers[0].Pod.String())
		require.True(t, stuck.Blockers[0].Budgets[0].NeverAllows)
		require.Positive(t, told)
		require.LessOrEqual(t, told, 4*time.Second, "one poll, which is 2 s, after the first refusal")
		require.InDelta(t, 120, time.Since(began).Seconds(), 10)

		after := rig.KubeNode(t, f.Kubernetes(), "ncn-w001")
		require.False(t, after.Unschedulable)
		require.Equal(t, before.Labels, after.Labels)
		require.Equal(t, before.Annotations, after.Annotations)
		require.Equal(t, before.Taints, after.Taints)
	})
}

func containsAll(s string, all ...string) bool {
	for _, part := range all {
		if !strings.Contains(s, part) {
			return false
		}
	}
	return true
}

// A rollout's error leads to the cause of each failed host.
func TestRolloutErrorHasTheCause(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		addBlockingBudget(f.Kubernetes(), "ncn-w001")
		drain := &ncn.DrainArgs{Policy: kube.Policy{EmptyDir: true}, Timeout: lifecycle.Duration(2 * time.Minute)}
		err := rig.NewJobService(f.Site).Run(t.Context(),
			ncn.Spec{Op: ncn.OpDrain, Hosts: []string{"ncn-w001"}, Drain: drain})
		var stuck *kube.StuckError
		require.ErrorAs(t, err, &stuck)
		require.Equal(t, "ncn-w001", stuck.Node)
		require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
	})
}

// A run that waits until another worker can take the pods is canceled at once.
func TestCancelWhileWaitingForCapacity(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().Cordon("ncn-w002", "ops")
		f.Kubernetes().Cordon("ncn-w003", "ops")
		site := f.Site
		p, err := rig.PlanHost(t.Context(), site.Host("ncn-w001"), ncn.OpDrain)
		require.NoError(t, err)
		ended := make(chan error, 1)
		stop := make(chan struct{})
		go func() {
			ended <- engine.Run(t.Context(), p, engine.WithJournal(f.Journal()), lifecycle.WithStop(stop))
		}()
		time.Sleep(5 * time.Minute)
		close(stop)
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(<-ended), "a run that is stopped can be resumed")
		go func() {
			ended <- engine.Resume(t.Context(), p.ID, rig.PlannerOf(site), engine.WithJournal(f.Journal()))
		}()
		time.Sleep(5 * time.Minute)
		asked := time.Now()
		require.NoError(t, engine.Cancel(t.Context(), p.ID, rig.PlannerOf(site), "not now",
			engine.WithJournal(f.Journal())))
		err = <-ended
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
		require.LessOrEqual(t, time.Since(asked), 10*time.Second)
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

// Planning refuses everything that the drain would refuse, before anything is changed or recorded.
func TestDrainRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		spoil func(*fakes.Cluster, memkube.Admin)
		host  string
		args  ncn.DrainArgs
		kind  lifecycle.Kind
		says  string
	}{
		"a pod without a controller": {func(_ *fakes.Cluster, k memkube.Admin) {
			k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: "user", Name: "bare"}, Node: "ncn-w001"})
		}, "ncn-w001", ncn.DrainArgs{Policy: kube.Policy{EmptyDir: true}}, lifecycle.Precondition, "user/bare"},
		"local data": {func(_ *fakes.Cluster, k memkube.Admin) {
			k.AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "user", Name: "cache", Replicas: 1, EmptyDirs: []string{"scratch"},
				On: []string{"ncn-w001"},
			})
		}, "ncn-w001", ncn.DrainArgs{EmptyDir: new(false)}, lifecycle.Precondition, "scratch"},
		"contradictory emptyDir": {nil, "ncn-w001",
			ncn.DrainArgs{EmptyDir: new(false), Policy: kube.Policy{EmptyDir: true}}, lifecycle.Invalid, "EmptyDir"},
		"a policy that deletes without saying why": {nil, "ncn-w001",
			ncn.DrainArgs{Policy: kube.Policy{Default: kube.Rule{Action: kube.Delete}}}, lifecycle.Invalid,
			"set reason"},
		"a negative deadline": {nil, "ncn-w001", ncn.DrainArgs{Timeout: lifecycle.Duration(-time.Second)}, lifecycle.Invalid, "-1"},
		"a storage node":      {nil, "ncn-s001", ncn.DrainArgs{}, lifecycle.Precondition, "storage"},
		"an unknown node":     {nil, "ncn-w009", ncn.DrainArgs{}, lifecycle.NotFound, "ncn-w009"},
	} {
		t.Run(name, func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				if tt.spoil != nil {
					tt.spoil(f.Cluster, f.Kubernetes())
				}
				err := ncn.Drain(t.Context(), f.Site.Host(tt.host), ncn.Spec{Drain: &tt.args})
				require.ErrorIs(t, err, tt.kind)
				require.ErrorContains(t, err, tt.says)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.Empty(t, f.Calls())
				runs, err := f.Journal().Find(t.Context(), journal.Query{Target: tt.host})
				require.NoError(t, err)
				require.Empty(t, runs)
			})
		})
	}
}

// A rule that says why is the acknowledgement: then pods go past their budgets, and the reason is
// in the journal.
func TestDrainDeletesWhereAcknowledged(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		addBlockingBudget(f.Kubernetes(), "ncn-w001")
		f.Kubernetes().AllowBudgetOverride("user")
		because := "CHG-4711: the owner of user/db agreed"
		require.NoError(t, ncn.Drain(t.Context(), f.Site.Host("ncn-w001"),
			ncn.Spec{Drain: &ncn.DrainArgs{Policy: kube.Policy{
				EmptyDir: true, Namespaces: map[string]kube.Rule{"user": {Action: kube.Delete, Reason: because}},
			}}}))
		runs, err := f.Journal().Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		records, err := f.Journal().Records(t.Context(), runs[0].Run)
		require.NoError(t, err)
		require.Contains(t, string(records[0].Plan.Args), because)
	})
}

// An administrator's cordon survives the operations, and a rebuild in which the Node is recreated;
// so do labels that no kubelet sets.
func TestAdministratorsCordonStays(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().Cordon("ncn-w001", "ops")
		before := rig.KubeNode(t, f.Kubernetes(), "ncn-w001")
		host := f.Site.Host("ncn-w001")
		require.NoError(t, ncn.Drain(t.Context(), host))
		err := ncn.Uncordon(t.Context(), host)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "kubectl uncordon ncn-w001")

		p, err := rig.PlanHost(t.Context(), host, ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		require.NoError(t, engine.Run(t.Context(), p, engine.WithJournal(f.Journal())))
		after := rig.KubeNode(t, f.Kubernetes(), "ncn-w001")
		require.NotEqual(t, before.UID, after.UID)
		require.True(t, after.Unschedulable)
		for key, value := range before.Labels {
			require.Equal(t, value, after.Labels[key], key)
		}
	})
}

// The cordon of a run that is not known to be over is not taken away under it: who asks is told
// what to do with the run.
func TestCordonOfAnOpenRunStays(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, kube.Cordon(t.Context(), f.Kube(), "ncn-w001", kube.WithOwner("r-7")))
		err := ncn.Uncordon(t.Context(), f.Site.Host("ncn-w001"))
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "r-7")
		require.True(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

// A program that calls kube.Drain outside a run leaves a cordon that belongs to no run: Uncordon
// removes it.
func TestUncordonAfterADrainOutsideARun(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, kube.Drain(t.Context(), f.Kube(), "ncn-w001", kube.WithPolicy(kube.Policy{EmptyDir: true})))
		require.True(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
		require.NoError(t, ncn.Uncordon(t.Context(), f.Site.Host("ncn-w001")))
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

// A cordon that an administrator made after the plan would be lost with the Node: the rebuild ends
// before anything is erased.
func TestCordonAfterThePlan(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		f.Kubernetes().Cordon("ncn-w001", "ops")
		err = engine.Run(t.Context(), p, engine.WithJournal(f.Journal()))
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "after the plan was made")
		require.True(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
		require.Equal(t, 1, f.Machine("ncn-w001").Generation())
	})
}

// The cordon that a failed rebuild left goes with the next one that succeeds.
func TestCordonOfAFailedRebuildGoesWithTheNext(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		site := f.Site
		run := func() error {
			p, err := rig.PlanHost(t.Context(), site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
			require.NoError(t, err)
			return engine.Run(t.Context(), p, engine.WithJournal(f.Journal()))
		}
		f.Fail(fakes.PowerSetBoot.On("ncn-w001").After(rig.TriedOverrides), lifecycle.Denied)
		require.Error(t, run())
		require.True(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
		require.NoError(t, run())
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
	})
}

// A rebuild that fails before anything is erased leaves the node in service; one that fails in the
// middle does not put a node that is half erased back.
func TestFailedRebuildAndTheCordon(t *testing.T) {
	for name, tt := range map[string]struct {
		fault    func(*fakes.Cluster)
		kind     lifecycle.Kind
		cordoned bool
	}{
		"before the wipe": {
			func(cluster *fakes.Cluster) {
				cluster.Fail(fakes.Exec.Command("ncn.wipe-start"), lifecycle.Denied)
			}, lifecycle.Denied, false,
		},
		"the node refuses the wipe": {func(cluster *fakes.Cluster) {
			cluster.OnCall(func(c fakes.Call) error {
				if c.Name == "ncn.wipe-start" {
					rig.ChangeDisks(cluster, rig.AppendExtraDisk)()
				}
				return nil
			}, nil)
		}, lifecycle.Incomplete, false},
		"after the wipe": {func(cluster *fakes.Cluster) {
			cluster.Fail(fakes.PowerSetBoot.On("ncn-w001").After(rig.TriedOverrides).Times(50), lifecycle.Denied)
		}, lifecycle.Denied, true},
	} {
		t.Run(name, func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
				require.NoError(t, err)
				tt.fault(f.Cluster)
				err = engine.Run(t.Context(), p, engine.WithJournal(f.Journal()))
				require.ErrorIs(t, err, tt.kind)
				require.Equal(t, tt.cordoned, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)
			})
		})
	}
}

// The scheduler puts a pod that tolerates cordons back onto the node, which is the emptiest. That
// holds no rebuild up.
func TestRebuildWithAPodThatToleratesTheCordon(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "user", Name: "operator", Replicas: 1, On: []string{"ncn-w001"},
			ToleratesCordon: true,
		})
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "user", Name: "ballast", Replicas: 60,
			On: slices.Repeat([]string{"ncn-w002", "ncn-w003"}, 30),
		})
		time.Sleep(time.Minute)
		p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		require.NoError(t, engine.Run(t.Context(), p, engine.WithJournal(f.Journal())))
		evicted := 0
		for _, c := range f.Calls() {
			if c.Op == fakes.KubeEvict && strings.Contains(c.Name, "operator") {
				evicted++
			}
		}
		require.Equal(t, 1, evicted)
	})
}

// A pod that runs on the node between its drain and its wipe is named: an operator may be
// debugging.
func TestWipeNamesPodsScheduledAfterDrain(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		host := rig.WithObserver(f.Site.Host("ncn-w001"), func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "drain" {
				f.Kubernetes().AddPod(
					kube.Pod{Meta: kube.Meta{Name: "node-debugger"}, Node: "ncn-w001", ToleratesCordon: true},
				)
			}
		})
		err := ncn.Rebuild(t.Context(), host, ncn.Worker)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "default/node-debugger")
		require.Equal(t, 1, f.Machine("ncn-w001").Generation())
	})
}

// Two workers of two, drained at once, would wait for each other for ever. A worker that comes too
// late is refused: while the other is away, Nexus has no other place.
func TestDrainsDoNotWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		site := cluster.Site()
		var wg sync.WaitGroup
		errs := make([]error, 2)
		for i, name := range []string{"ncn-w001", "ncn-w002"} {
			wg.Go(func() {
				p, err := rig.PlanHost(t.Context(), site.Host(name), ncn.OpRebuild, ncn.Worker)
				if err == nil {
					err = engine.Run(t.Context(), p, engine.WithJournal(cluster.Journal()))
				}
				errs[i] = err
			})
		}
		wg.Wait()
		if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
			require.ErrorContains(t, errs[i], "no other worker can take Nexus")
			require.NoError(t, errs[1-i])
		}
	})
}

// PostRebuildKube restores the content projection that the backup has recorded.
func TestPreAndPostRebuild(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		site := f.Site
		host := site.Host("ncn-w001")
		images := fakeaccess.MachineOf(f.Machine("ncn-w002")).PulledImages()
		require.NoError(t, ncn.PreRebuild(t.Context(), host))
		require.Greater(t, len(fakeaccess.MachineOf(f.Machine("ncn-w002")).PulledImages()), len(images))
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, ncn.Drain(t.Context(), host))
		f.SetCPSPodState("ncn-w001", "")

		require.NoError(t, ncn.PostRebuildKube(t.Context(), host))
		list, err := f.CPS().Projectors(t.Context(), "ncn-w001")
		require.NoError(t, err)
		require.Len(t, list, 1)
		require.False(t, rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Unschedulable)

		require.ErrorIs(t, ncn.PreRebuild(t.Context(), site.Host("ncn-s001")), lifecycle.Precondition)
	})
}

// Each condition before a rebuild stops it before anything is drained.
func TestRebuildWaitsForServices(t *testing.T) {
	for name, tt := range map[string]struct {
		spoil func(*fakes.Cluster, memkube.Admin)
		says  string
	}{
		"an image that cannot be had": {func(cluster *fakes.Cluster, _ memkube.Admin) {
			images := nexusImages(t, cluster)
			fakeaccess.ClusterOf(cluster).FailImagePull(images[0])
		}, "ncn-w00"},
		"a Postgres without a leader": {func(_ *fakes.Cluster, k memkube.Admin) {
			for _, p := range k.Pods() {
				if p.Labels["application"] == "spilo" {
					k.ChangePod(p.Ref(), func(p *kube.Pod) {
						p.Annotations = map[string]string{
							"status": `{"state":"running","role":"replica","xlog_location":1,"timeline":1}`,
						}
					})
				}
			}
		}, "leader"},
		"a configuration that failed": {func(cluster *fakes.Cluster, _ memkube.Admin) {
			cluster.SetCFSComponent(cluster.Machine("ncn-w001").XName(),
				csm.Component{Status: csm.FailedConfig, Enabled: true, Desired: "x", Errors: 3})
		}, "3 attempts"},
	} {
		t.Run(name, func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
				require.NoError(t, err)
				tt.spoil(f.Cluster, f.Kubernetes())
				err = engine.Run(t.Context(), p, engine.WithJournal(f.Journal()))
				require.ErrorContains(t, err, tt.says)
				for _, c := range f.Calls() {
					require.NotContains(t, []fakes.Op{fakes.KubePatchNode, fakes.KubeEvict}, c.Op)
				}
			})
		})
	}
}

// A node that an earlier rebuild left removed from Kubernetes is rebuilt, and joins.
func TestRebuildOfARemovedNode(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().StopKubelet("ncn-w001")
		f.Kubernetes().RemoveNode("ncn-w001")
		p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)
		require.NoError(t, engine.Run(t.Context(), p, engine.WithJournal(f.Journal())))
		ready, why := rig.KubeNode(t, f.Kubernetes(), "ncn-w001").Ready()
		require.True(t, ready, why)
	})
}

// nexusImages returns the images that Nexus needs.
func nexusImages(t *testing.T, cluster *fakes.Cluster) []string {
	t.Helper()
	list, err := cluster.Kube().Objects(t.Context(), kube.ObjectQuery{
		Version: "v1", Resource: "configmaps", Namespace: "nexus", Name: "cray-precache-images",
	})
	require.NoError(t, err)
	var configMap struct{ Data map[string]string }
	require.NoError(t, json.Unmarshal(list[0].JSON, &configMap))
	return strings.Fields(configMap.Data["images_to_cache"])
}

func TestDrainTimeoutDoesNotChangeWhichPodsAreEvicted(t *testing.T) {
	for name, tc := range map[string]struct {
		drain string
		want  lifecycle.Kind
	}{
		"no option":      {`{}`, ""},
		"timeout":        {`{"timeout": "1h"}`, ""},
		"grace period":   {`{"gracePeriod": "5s"}`, ""},
		"must finish":    {`{"mustFinish": ["app=batch"]}`, ""},
		"default rule":   {`{"default": {"unmanaged": true}}`, ""},
		"namespace rule": {`{"namespaces": {"lab": {"action": "skip"}}}`, ""},
		"emptyDir true":  {`{"emptyDir": true}`, ""},
		"emptyDir false": {`{"emptyDir": false}`, lifecycle.Precondition},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
				cluster.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "Deployment", Namespace: "shop", Name: "cache", Replicas: 2,
					On: []string{"worker1", "worker2"}, EmptyDirs: []string{"tmp"},
				})
				var spec ncn.Spec
				require.NoError(t, json.Unmarshal([]byte(tc.drain), &spec.Drain))

				err := ncn.Reboot(t.Context(), cluster.Site().Host("worker1"), spec)

				require.Equal(t, tc.want, lifecycle.KindOf(err), err)
			})
		})
	}
}
