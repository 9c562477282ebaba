package services_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// workerSite is as much of a site as the checks around a rebuild look at. Its fields are changed
// between calls, or under mu.
type workerSite struct {
	kube.API // what the checks must not use: nil

	mu      sync.Mutex
	nodes   []kube.Node
	pods    []kube.Pod
	objects map[kube.ObjectQuery][]kube.Object // by group, resource, namespace, name
	fails   error                              // of every read
	looks   int                                // at pods
	due     []scheduledChange

	component    func() (services.Component, error)
	projectors   []services.Projector
	noProjection bool
	asked        []string // nodes for which a projector was asked

	pulled map[string][]string // by node
	run    func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) error
}

// scheduledChange is a pending change. The first read after its time applies it, so no goroutine is
// needed.
type scheduledChange struct {
	at     time.Time
	change func()
}

// scheduleChange applies change after d.
func (s *workerSite) scheduleChange(d time.Duration, change func()) {
	s.due = append(s.due, scheduledChange{time.Now().Add(d), change})
}

func (s *workerSite) applyDueChanges() {
	for len(s.due) > 0 && !time.Now().Before(s.due[0].at) {
		s.due[0].change()
		s.due = s.due[1:]
	}
}

func (s *workerSite) Nodes(context.Context) ([]kube.Node, error) { return s.nodes, s.fails }

func (s *workerSite) Pods(_ context.Context, q kube.PodQuery) (kube.PodList, error) {
	s.applyDueChanges()
	s.looks++
	var list kube.PodList
	for _, p := range s.pods {
		if q.Namespace != "" && p.Namespace != q.Namespace || q.Node != "" && p.Node != q.Node {
			continue
		}
		switch q.Labels {
		case "":
		case "statefulset.kubernetes.io/pod-name":
			if p.Labels[q.Labels] == "" {
				continue
			}
		case "application=spilo", "app=nexus", "app=etcd":
			if key, value, _ := strings.Cut(q.Labels, "="); p.Labels[key] != value {
				continue
			}
		default:
			return list, fmt.Errorf("the toy knows no selector %q", q.Labels)
		}
		list.Pods = append(list.Pods, p)
	}
	return list, s.fails
}

func (s *workerSite) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	s.applyDueChanges()
	if s.fails != nil {
		return nil, s.fails
	}
	if q.Version == "" {
		return nil, fmt.Errorf("no version: %+v", q)
	}
	if list, ok := s.objects[kube.ObjectQuery{Resource: q.Resource, Namespace: q.Namespace, Name: q.Name}]; ok {
		return list, nil
	}
	return nil, lifecycle.OpErrorf(lifecycle.NotFound, "toy", "no %s %s/%s", q.Resource, q.Namespace, q.Name)
}

func (*workerSite) CheckConfiguration(context.Context, string) error       { return nil }
func (*workerSite) SetDesired(context.Context, string, string, bool) error { return nil }

func (s *workerSite) Component(context.Context, string) (services.Component, error) {
	return s.component()
}

func (s *workerSite) Projectors(_ context.Context, nodes ...string) ([]services.Projector, error) {
	s.applyDueChanges()
	if s.noProjection {
		return nil, lifecycle.NotFound
	}
	return s.projectors, nil
}

func (s *workerSite) Project(_ context.Context, node string) error {
	s.asked = append(s.asked, node)
	s.projectors = append(s.projectors, services.Projector{Node: node, Pod: "cray-cps-cm-pm-new", State: "running"})
	return nil
}

func (s *workerSite) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if err := cmd.Check(); err != nil {
		return lifecycle.Result{}, err
	}
	if s.run != nil {
		if err := s.run(ctx, node, cmd); err != nil {
			return lifecycle.Result{}, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pulled[node.Name] = append(s.pulled[node.Name], cmd.Args...)
	return lifecycle.Result{}, nil
}

// workerInventory knows every node that has an SSH address.
type workerInventory map[string]lifecycle.Node

func (v workerInventory) Node(_ context.Context, name string) (lifecycle.Node, error) {
	n, ok := v[name]
	if !ok {
		return n, lifecycle.Errorf(lifecycle.NotFound, "toy", name, "no such host")
	}
	return n, nil
}

func (v workerInventory) Nodes(context.Context) ([]lifecycle.Node, error) {
	return slices.Collect(maps.Values(v)), nil
}

const (
	workerImage   = "artifactory.example.com/sonatype/nexus3:3.38.0-1"
	workerSidecar = "docker.io/library/busybox"
)

// newWorkerSite is a healthy site of three workers, of which w001 is to be rebuilt.
func newWorkerSite() (*workerSite, rebuiltWorker) {
	s := &workerSite{pulled: map[string][]string{}, objects: map[kube.ObjectQuery][]kube.Object{}}
	inventory := workerInventory{}
	for _, name := range []string{"ncn-m001", "ncn-w001", "ncn-w002", "ncn-w003"} {
		n := kube.Node{Meta: kube.Meta{Name: name, Labels: map[string]string{}}, Conditions: workerReady("True")}
		role := lifecycle.Worker
		if name == "ncn-m001" {
			n.Labels["node-role.kubernetes.io/control-plane"] = ""
			role = lifecycle.Master
		}
		s.nodes = append(s.nodes, n)
		inventory[name] = lifecycle.Node{Name: name, Role: role, XName: "x3000c0s7b0n0"}
	}
	s.putObject("", "v1", "configmaps", "nexus", "cray-precache-images", nil, map[string]any{
		"data": map[string]string{
			"images_to_cache": "# for Nexus\n" + workerImage + "\n\n  " + workerSidecar + "\n" + workerImage,
		},
	})
	s.addEtcdCluster("cray-bos-etcd", nil)
	s.addPostgres("services", "cray-sls-postgres", 3)
	s.pods = append(s.pods, workerPod("metallb-system", "metallb-speaker-x", "ncn-w001", nil))
	s.component = func() (services.Component, error) {
		return services.Component{Status: services.FullyConfigured, Enabled: true, Desired: "ncn-personalization"}, nil
	}
	s.projectors = []services.Projector{
		{Node: "ncn-w001", Pod: "cray-cps-cm-pm-a", State: "running"}, {Node: "ncn-w002", Pod: "NA"},
	}
	return s, rebuiltWorker{
		Worker: services.Worker{API: s, Exec: s, Inventory: inventory, Node: inventory["ncn-w001"]}, CFS: s, CPS: s,
	}
}

// rebuiltWorker is a worker under rebuild, with its services.
type rebuiltWorker struct {
	services.Worker
	CFS services.Configuration // nil: not asked
	CPS services.Projection    // nil: not asked
}

type namedCheck struct {
	name string
	do   func() error
}

// runChecksInOrder makes the checks in the order in which a rebuild makes them, and names the first
// that fails.
func runChecksInOrder(node string, checks ...namedCheck) error {
	for _, c := range checks {
		if err := c.do(); err != nil {
			return &lifecycle.Error{Host: node, Step: c.name, Kind: lifecycle.KindOf(err), Err: err}
		}
	}
	return nil
}

func runPreRebuildChecks(
	ctx context.Context, w rebuiltWorker, opts ...services.Option,
) (p services.Projections, err error) {
	err = runChecksInOrder(w.Node.Name,
		namedCheck{"nexus", func() error {
			var images []string
			if w.API != nil {
				var err error
				if images, err = services.NexusImages(ctx, w.API); err != nil {
					return err
				}
			}
			return services.PullImages(ctx, w.Worker, images)
		}},
		namedCheck{"etcd-pods", func() error { return services.WaitForEtcdPods(ctx, w.API, opts...) }},
		namedCheck{"postgres", func() error { return services.WaitForPostgres(ctx, w.API, opts...) }},
		namedCheck{"configuration", func() error {
			if w.CFS == nil {
				return nil
			}
			return services.WaitUntilCFSIdle(ctx, w.CFS, w.Node.XName, opts...)
		}},
		namedCheck{"projections", func() (err error) {
			p = services.Projections{Node: w.Node.Name}
			if w.CPS != nil {
				p, err = services.ReadProjections(ctx, w.CPS, w.Node.Name)
			}
			return err
		}},
	)
	return p, err
}

func runPostRebuildChecks(ctx context.Context, w rebuiltWorker, p services.Projections, opts ...services.Option) error {
	return runChecksInOrder(w.Node.Name,
		namedCheck{"projections", func() error { return services.RestoreProjector(ctx, w.CPS, p, opts...) }},
		namedCheck{"configuration", func() error {
			if w.CFS == nil {
				return nil
			}
			return services.WaitUntilReconfigured(ctx, w.CFS, w.Node.XName, opts...)
		}},
		namedCheck{"key-pods", func() error { return services.WaitForKeyPods(ctx, w.API, w.Node.Name, opts...) }},
	)
}

func workerReady(status string) []kube.Condition {
	return []kube.Condition{{Type: "Ready", Status: status, Reason: "Because", Message: "of the test"}}
}

func workerPod(namespace, name, node string, labels map[string]string) kube.Pod {
	return kube.Pod{
		Meta: kube.Meta{Namespace: namespace, Name: name, Labels: labels, Annotations: map[string]string{}},
		Node: node, Phase: kube.Running, Conditions: workerReady("True"),
	}
}

// putObject puts an object where a get finds it, and adds it to the lists of its resource.
func (s *workerSite) putObject(_, _, resource, namespace, name string, annotations map[string]string, body any) {
	text, err := json.Marshal(body)
	if err != nil {
		text = []byte(err.Error())
	}
	o := kube.Object{Meta: kube.Meta{Namespace: namespace, Name: name, Annotations: annotations}, JSON: text}
	s.objects[kube.ObjectQuery{Resource: resource, Namespace: namespace, Name: name}] = []kube.Object{o}
	for _, ns := range []string{"", namespace} {
		key := kube.ObjectQuery{Resource: resource, Namespace: ns}
		s.objects[key] = append(s.objects[key], o)
	}
}

func (s *workerSite) addEtcdCluster(name string, size *int) {
	spec := map[string]any{}
	n := 3
	if size != nil {
		spec["size"], n = *size, *size
	}
	s.putObject("etcd.database.coreos.com", "v1beta2", "etcdclusters", "services", name, nil,
		map[string]any{"spec": spec})
	for i := range n {
		s.pods = append(s.pods, workerPod("services", fmt.Sprintf("%s-%d", name, i), fmt.Sprintf("ncn-w%03d", i%3+1),
			map[string]string{"app": "etcd", "etcd_cluster": name}))
	}
}

// findPod returns the pod of that name, to be changed.
func (s *workerSite) findPod(name string) *kube.Pod {
	for i := range s.pods {
		if s.pods[i].Name == name {
			return &s.pods[i]
		}
	}
	return &kube.Pod{}
}

func TestPreRebuild(t *testing.T) {
	s, w := newWorkerSite()
	p, err := runPreRebuildChecks(t.Context(), w)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(services.Projections{Node: "ncn-w001", WasProjector: true}, p))
	require.Empty(t, cmp.Diff(map[string][]string{
		"ncn-w002": {workerImage, workerSidecar}, "ncn-w003": {workerImage, workerSidecar},
	}, s.pulled))

	text, err := json.Marshal(p)
	require.NoError(t, err)
	require.JSONEq(t, `{"node":"ncn-w001","had":true}`, string(text))
}

func TestPreRebuildWithoutCFSAndCPS(t *testing.T) {
	_, w := newWorkerSite()
	w.CFS, w.CPS, w.Node.XName = nil, nil, ""
	p, err := runPreRebuildChecks(t.Context(), w)
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(services.Projections{Node: "ncn-w001"}, p))
}

// The first check that does not hold is named, and nothing after it is done.
func TestPreRebuildSteps(t *testing.T) {
	for step, tt := range map[string]struct {
		spoil func(*workerSite)
		kind  lifecycle.Kind
		says  string
	}{
		"nexus": {func(s *workerSite) { clear(s.objects) }, lifecycle.NotFound, "nexus/cray-precache-images"},
		"etcd-pods": {func(s *workerSite) { s.findPod("cray-bos-etcd-1").Phase = kube.Pending }, lifecycle.Timeout,
			"services/cray-bos-etcd-1 on ncn-w002 is Pending"},
		"postgres": {func(s *workerSite) {
			s.findPod("cray-sls-postgres-2").Annotations["status"] = "{"
		}, lifecycle.Timeout,
			"2 of 3 members are running; cray-sls-postgres-2"},
		"configuration": {func(s *workerSite) {
			s.component = func() (services.Component, error) {
				return services.Component{Status: services.FailedConfig, Enabled: true, Desired: "site", Errors: 3}, nil
			}
		}, lifecycle.Precondition, "failed after 3 attempts"},
		"projections": {func(s *workerSite) { s.projectors, s.noProjection = nil, false }, "", ""},
	} {
		t.Run(step, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, w := newWorkerSite()
				tt.spoil(s)
				start := time.Now()
				p, err := runPreRebuildChecks(t.Context(), w, services.WithTimeout(time.Minute))
				if tt.kind == "" {
					require.NoError(t, err)
					require.False(t, p.WasProjector)
					return
				}
				var e *lifecycle.Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, step, e.Step)
				require.Equal(t, "ncn-w001", e.Host)
				require.ErrorIs(t, err, tt.kind)
				require.ErrorContains(t, err, tt.says)
				require.Empty(t, p)
				require.LessOrEqual(t, time.Since(start), time.Minute)
			})
		})
	}
}

func TestRebuildRefused(t *testing.T) {
	for name, tt := range map[string]struct {
		spoil func(*rebuiltWorker)
		kind  lifecycle.Kind
		says  string
	}{
		"no API":       {func(w *rebuiltWorker) { w.API = nil }, lifecycle.Invalid, "API"},
		"no runner":    {func(w *rebuiltWorker) { w.Exec = nil }, lifecycle.Invalid, "Exec"},
		"no inventory": {func(w *rebuiltWorker) { w.Inventory = nil }, lifecycle.Invalid, "Inventory"},
		"no name":      {func(w *rebuiltWorker) { w.Node.Name = "" }, lifecycle.Invalid, "not a node name"},
		"a master":     {func(w *rebuiltWorker) { w.Node.Role = lifecycle.Master }, lifecycle.Precondition, `"master"`},
	} {
		t.Run(name, func(t *testing.T) {
			s, w := newWorkerSite()
			tt.spoil(&w)
			_, err := runPreRebuildChecks(t.Context(), w)
			require.ErrorIs(t, err, tt.kind)
			require.ErrorContains(t, err, tt.says)
			require.Empty(t, s.pulled)
		})
	}
}

func TestPostRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := newWorkerSite()
		s.projectors = nil
		require.NoError(t, runPostRebuildChecks(t.Context(), w,
			services.Projections{Node: "ncn-w001", WasProjector: true}))
		require.Equal(t, []string{"ncn-w001"}, s.asked)

		require.NoError(t, runPostRebuildChecks(t.Context(), w,
			services.Projections{Node: "ncn-w001", WasProjector: true}))
		require.Equal(t, []string{"ncn-w001"}, s.asked, "asked again")
	})
}

func TestPostRebuildSteps(t *testing.T) {
	had := services.Projections{Node: "ncn-w001", WasProjector: true}
	for name, tt := range map[string]struct {
		spoil func(*workerSite, *rebuiltWorker)
		step  string
		kind  lifecycle.Kind
		says  string
	}{
		"projections": {
			func(s *workerSite, _ *rebuiltWorker) { s.projectors[0].State = "pending" }, "projections",
			lifecycle.Timeout, `cray-cps-cm-pm-a is "pending"`,
		},
		"gone": {
			func(s *workerSite, _ *rebuiltWorker) { s.noProjection = true }, "projections", lifecycle.Timeout,
			"does not know ncn-w001 yet",
		},
		"configuration": {func(s *workerSite, _ *rebuiltWorker) {
			s.component = func() (services.Component, error) {
				return services.Component{Status: services.FullyConfigured, Desired: "x"}, nil
			}
		}, "configuration", lifecycle.Timeout, "not enabled"},
		"key pods": {func(s *workerSite, _ *rebuiltWorker) {
			s.findPod("metallb-speaker-x").Conditions = workerReady("False")
		},
			"key-pods", lifecycle.Timeout, "metallb-system/metallb-speaker-x on ncn-w001 is not ready"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, w := newWorkerSite()
				tt.spoil(s, &w)
				err := runPostRebuildChecks(t.Context(), w, had, services.WithTimeout(5*time.Minute))
				var e *lifecycle.Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, tt.step, e.Step)
				require.ErrorIs(t, err, tt.kind)
				require.ErrorContains(t, err, tt.says)
				require.Empty(t, s.asked)
			})
		})
	}
}

// I11: what is waited for is visible within one poll, and named when the wait expires.
func TestRebuildWaitIsVisible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := newWorkerSite()
		s.findPod("cray-bos-etcd-1").Phase = kube.Pending
		s.scheduleChange(12*time.Second, func() { s.findPod("cray-bos-etcd-1").Phase = kube.Running })
		var told []string
		plan := &lifecycle.Plan{ID: "r1", Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{{
			ID: "pre", Summary: "check", Effect: lifecycle.Idempotent,
			Do: func(ctx context.Context) error {
				_, err := runPreRebuildChecks(ctx, w)
				return err
			},
		}}}
		start := time.Now()
		require.NoError(t, lifecycle.Run(t.Context(), plan, lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				told = append(told, e.Detail)
			}
		})))
		require.Equal(t, 15*time.Second, time.Since(start)) // three polls
		require.Contains(t, told,
			"the etcd clusters in pods: services/cray-bos-etcd-1 on ncn-w002 is Pending; EtcdCluster cray-bos-etcd "+
				"has 2 of 3 pods running")
		require.Contains(t, told, "the images of Nexus: ncn-w002 pulls "+workerImage)
	})
}
