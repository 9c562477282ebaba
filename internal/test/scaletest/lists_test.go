package scaletest_test

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The kinds of site. A bare site has its inventory from Kubernetes, and no client of etcd.
const (
	csmSite     = "CSM"
	kubeadmSite = "kubeadm"
	bareSite    = "bare"
)

type scenario struct {
	site string
	op   ncn.Op
}

func (s scenario) String() string { return fmt.Sprintf("%s on a %s site", s.op, s.site) }

// countedSite is a cluster whose lists are counted.
type countedSite struct {
	scenario
	cluster          *fakes.Cluster
	api              *countedKube
	ncn              *ncn.Site
	jobs             *job.Service
	masters, workers []string
}

func newCountedSite(t *testing.T, s scenario, workers int) *countedSite {
	counted := &countedSite{scenario: s}
	counted.cluster = fakes.NewCluster(t, fakes.Layout{Kubeadm: s.site != csmSite, Masters: 3, Workers: workers})
	nodes, err := counted.cluster.Nodes(t.Context())
	require.NoError(t, err)

	byName := map[string]lifecycle.Node{}
	for _, n := range nodes {
		byName[n.Name] = n
		if n.Role == lifecycle.Master {
			counted.masters = append(counted.masters, n.Name)
		} else {
			counted.workers = append(counted.workers, n.Name)
		}
	}

	site := counted.cluster.Site()
	counted.api = &countedKube{API: site.Kube}
	site.Kube = counted.api
	site.Inventory = lifecycle.StaticInventory(nodes)
	if s.site == bareSite {
		site = &ncn.Site{
			Inventory: kube.Inventory{API: counted.api, Overrides: byName},
			Kube:      counted.api, Power: site.Power, Journal: site.Journal,
			Exec: rig.WithoutCmdline{Runner: site.Exec},
		}
	}
	if s.op == ncn.OpMaintain {
		patch := ncn.Func(func(context.Context, ncn.Task) error { return nil })
		site.Actions = []ncn.Action{{Name: "patch", Phase: ncn.Drained, Applies: ncn.Always, Do: patch}}
	}

	counted.ncn = site
	counted.jobs = job.New(site.Journal, ncn.Kind(site))
	return counted
}

// addPods adds 30 pods to each worker: 5 of DaemonSets, and 25 of Deployments that have 10 replicas
// and a budget. A namespace has 50 Deployments. Each worker also gets a volume of a network store.
// Without CSM, which checks all databases, each worker also gets 3 pods of StatefulSets.
func (s *countedSite) addPods(t *testing.T) {
	k := s.cluster.Kubernetes()
	for i := range 5 {
		k.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "monitoring", Name: fmt.Sprint("agent-", i)})
	}

	for i := range len(s.workers) * 25 / 10 {
		app := memkube.Workload{
			Kind: "Deployment", Namespace: fmt.Sprintf("team-%03d", i/50), Name: fmt.Sprint("app-", i), Replicas: 10,
		}
		for j := range app.Replicas {
			app.On = append(app.On, s.workers[(i*app.Replicas+j)%len(s.workers)])
		}
		k.AddWorkload(app)
		k.AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: app.Namespace, Name: app.Name}, MaxUnavailable: "30%",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": app.Name}},
		})
	}

	for i := range s.workers {
		if s.site != csmSite {
			members := []string{s.workers[i], s.workers[(i+1)%len(s.workers)], s.workers[(i+2)%len(s.workers)]}
			k.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: fmt.Sprintf("data-%03d", i/50), Name: fmt.Sprint("store-", i),
				Replicas: len(members), On: members,
			})
		}
		require.NoError(t, k.SetObject(kube.Object{JSON: fmt.Appendf(nil, `{"apiVersion": "v1",
			"kind": "PersistentVolume", "metadata": {"name": "pv-%d"},
			"spec": {"csi": {"driver": "nfs.csi.k8s.io"}}, "status": {"phase": "Bound"}}`, i)}))
	}
}

func (s *countedSite) newSpec(hosts []string) ncn.Spec {
	spec := ncn.Spec{Op: s.op, Hosts: hosts, Role: "any"}
	switch {
	case s.op == ncn.OpUpgrade && s.site == csmSite:
		image, _ := fakes.CSM16.NextImages()
		spec.Image = &ncn.ImageRef{Path: image.Path, Version: image.Version}
	case s.op == ncn.OpUpgrade:
		spec.Image = &ncn.ImageRef{Path: "debian", Version: "13"}
	}
	return spec
}

func (s *countedSite) preview(t *testing.T) {
	p, err := s.jobs.Preview(t.Context(), s.newSpec(s.workers))
	require.NoError(t, cmp.Or(err, p.Err()))
}

// execute runs a job, and counts only the Node lists after its submission.
func (s *countedSite) execute(t *testing.T, spec ncn.Spec) {
	_, err := s.jobs.Submit(t.Context(), spec, job.WithID("counted"))
	require.NoError(t, err)

	s.api.nodeLists.Store(0)
	require.NoError(t, s.jobs.Execute(t.Context(), "counted"))
}

func (s *countedSite) assertNodeListsAtMost(t *testing.T, most int) {
	t.Helper()
	assert.LessOrEqual(t, int(s.api.nodeLists.Load()), most, "lists of all Nodes: %v", s.api.listers)
}

func forEachScenario(t *testing.T, test func(*testing.T, scenario)) {
	all := []scenario{
		{bareSite, ncn.OpReboot}, {bareSite, ncn.OpMaintain},
		{kubeadmSite, ncn.OpReboot}, {kubeadmSite, ncn.OpRebuild}, {kubeadmSite, ncn.OpUpgrade},
		{csmSite, ncn.OpReboot}, {csmSite, ncn.OpMaintain}, {csmSite, ncn.OpRebuild}, {csmSite, ncn.OpUpgrade},
	}
	for _, s := range level.Sample([]scenario{{kubeadmSite, ncn.OpReboot}}, all) {
		t.Run(s.String(), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, s) }) })
	}
}

func TestJobListsAllNodesOnceForEachStart(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s scenario) {
		counted := newCountedSite(t, s, 6)
		spec := counted.newSpec(append(counted.masters[1:2], counted.workers[:4]...))
		spec.Policy.Canary = 1
		spec.Policy.Waves.Soak = lifecycle.Duration(10 * time.Minute)
		if s.site == bareSite || s.op == ncn.OpUpgrade { // a slot is free while the master runs
			spec.Policy.MaxConcurrent = 2
		}

		counted.execute(t, spec)

		most := len(spec.Hosts)
		if s.site == csmSite && s.op.Erases() {
			most++ // all workers pull the images of Nexus before it moves
		}
		counted.assertNodeListsAtMost(t, most)
	})
}

func TestHostsOfAPreviewShareOneListOfNodes(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s scenario) {
		counted := newCountedSite(t, s, 20)

		counted.preview(t)

		counted.assertNodeListsAtMost(t, 1)
	})
}

func TestDryRunOfARebootMakesFewCallsPerNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		workers := level.Sample(20, 600)
		counted := newCountedSite(t, scenario{bareSite, ncn.OpReboot}, workers)
		counted.addPods(t)
		var reads, commands atomic.Int64
		counted.cluster.OnCall(func(call fakes.Call) error {
			switch call.Op {
			case fakes.KubeRead:
				reads.Add(1)
			case fakes.Exec:
				commands.Add(1)
			}
			time.Sleep(time.Millisecond) // the nodes' reads overlap, as on a real network
			return nil
		}, nil)

		counted.preview(t)

		t.Logf("%d workers: %d API calls, %d SSH commands", workers, reads.Load(), commands.Load())
		assert.LessOrEqual(t, reads.Load(), int64(20*workers), "API calls")
		assert.LessOrEqual(t, commands.Load(), int64(4*workers), "SSH commands")
	})
}

// The hosts of a preview share one read of the Postgres leader records, which expire in a minute.
func TestSlowPreviewRefusesNoHealthyNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counted := newCountedSite(t, scenario{csmSite, ncn.OpRebuild}, 20)
		counted.cluster.OnCall(func(fakes.Call) error { time.Sleep(time.Second); return nil }, nil)

		began := time.Now()
		counted.preview(t)

		assert.Greater(t, time.Since(began), 2*time.Minute)
		counted.cluster.OnCall(nil, nil)
	})
}

// A waiting job polls only the cordoned node. It lists all Nodes again before it starts a host, and
// so finds the node that was cordoned in the meantime.
func TestWaitingJobReadsOnlyTheUnavailableNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counted := newCountedSite(t, scenario{bareSite, ncn.OpReboot}, 6)
		k := counted.cluster.Kubernetes()
		k.Cordon(counted.workers[4], "ops")
		time.AfterFunc(5*time.Minute, func() { k.Cordon(counted.workers[5], "ops") })
		time.AfterFunc(10*time.Minute, func() { k.Uncordon(counted.workers[4]) })
		time.AfterFunc(15*time.Minute, func() {
			assert.Empty(t, counted.cluster.Calls(), "changes while a node is cordoned")
			k.Uncordon(counted.workers[5])
		})

		began := time.Now()
		counted.execute(t, counted.newSpec(counted.workers[:2]))

		assert.Greater(t, time.Since(began), 15*time.Minute)
		counted.assertNodeListsAtMost(t, 2+2) // one for each host, and one for each wait
	})
}

// A node is cordoned while a job is waiting for its turn. That node counts against the limit, so
// the job must wait for both other jobs.
func TestTurnAfterAWaitCountsNewCordons(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counted := newCountedSite(t, scenario{bareSite, ncn.OpMaintain}, 6)
		counted.ncn.Limits.MaxUnavailable = 2
		takes := map[string]time.Duration{counted.workers[0]: 5 * time.Minute, counted.workers[1]: 15 * time.Minute}
		began := time.Now()
		counted.ncn.Actions[0].Do = ncn.Steps(func(task ncn.Task) []lifecycle.Step {
			return []lifecycle.Step{{
				ID: "patch", Summary: "patch", Effect: lifecycle.Idempotent, Timeout: time.Hour,
				Do: func(context.Context) error {
					if task.Node.Name == counted.workers[2] {
						assert.Greater(t, time.Since(began), 15*time.Minute, "a third node is out")
					}
					time.Sleep(takes[task.Node.Name])
					return nil
				},
			}}
		})

		var others sync.WaitGroup
		defer others.Wait()
		for host := range takes {
			others.Go(func() { assert.NoError(t, counted.jobs.Run(t.Context(), counted.newSpec([]string{host}))) })
		}
		time.AfterFunc(3*time.Minute, func() { counted.cluster.Kubernetes().Cordon(counted.workers[5], "ops") })
		time.Sleep(time.Minute) // let the other jobs take their turns first

		counted.execute(t, counted.newSpec(counted.workers[2:4]))

		counted.assertNodeListsAtMost(t, 2+2) // one for each host, and one for each wait
	})
}

// countPods returns the pods listed per host: by a preview of all workers, and by a job of some.
func countPods(t *testing.T, s scenario, workers, hosts int) (inPreview, inJob float64) {
	counted := newCountedSite(t, s, workers)
	counted.addPods(t)

	counted.preview(t)
	inPreview = float64(counted.api.pods.Swap(0)) / float64(workers)

	counted.execute(t, counted.newSpec(counted.workers[:hosts]))
	return inPreview, float64(counted.api.pods.Load()) / float64(hosts)
}

func TestPodsListedPerHostDoNotGrowWithTheCluster(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s scenario) {
		if s.op == ncn.OpMaintain || s.op == ncn.OpUpgrade {
			return
		}

		fewInPreview, fewInJob := countPods(t, s, 10, 1)
		manyInPreview, manyInJob := countPods(t, s, 50, 1)

		assert.LessOrEqual(t, manyInPreview, 1.5*fewInPreview, "in a preview")
		assert.LessOrEqual(t, manyInJob, 1.5*fewInJob, "in a job")
	})
}
