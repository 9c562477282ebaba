package clientgo_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	policyv1beta1 "k8s.io/api/policy/v1beta1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newTestCluster returns a cluster with some pods.
func newTestCluster(t *testing.T) *fakes.Cluster {
	t.Helper()
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
	k := cluster.Kubernetes()
	k.AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "services", Name: "web", Replicas: 4, Grace: time.Second,
		StopTime: time.Millisecond,
	})
	k.AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "db", Replicas: 3, Grace: time.Second,
		StopTime: time.Millisecond, On: []string{"ncn-w001", "ncn-w002", "ncn-w003"},
	})
	return cluster
}

// startTestServer serves a cluster until the test ends, and returns a clientset for it.
func startTestServer(t *testing.T, cfg fakekube.Config) (*kubernetes.Clientset, *httptest.Server, *fakekube.Handler) {
	t.Helper()
	handler := fakekube.New(cfg)
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // the tests drop connections on purpose
	server.StartTLS()
	t.Cleanup(func() {
		handler.Close()
		server.Close()
	})
	return newClientset(t, server, cfg.Token), server, handler
}

func newClientset(t *testing.T, server *httptest.Server, token lifecycle.Secret) *kubernetes.Clientset {
	t.Helper()
	config, err := clientcmd.RESTConfigFromKubeConfig(fakekube.Kubeconfig(server.URL, token, server.Certificate()))
	require.NoError(t, err)
	config.QPS = -1

	connections, err := rest.HTTPClientFor(config)
	require.NoError(t, err)
	t.Cleanup(connections.CloseIdleConnections)
	clientset, err := kubernetes.NewForConfigAndClient(config, connections)
	require.NoError(t, err)
	return clientset
}

func contextWithTimeout(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func TestGetAndList(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)

	node, err := clients.CoreV1().Nodes().Get(ctx, "ncn-w002", metav1.GetOptions{})
	require.NoError(t, err)
	require.NotEmpty(t, node.UID)

	_, err = clients.CoreV1().Nodes().Get(ctx, "ncn-w009", metav1.GetOptions{})
	require.True(t, apierrors.IsNotFound(err))
	require.EqualError(t, err, `nodes "ncn-w009" not found`)

	all, err := clients.CoreV1().Pods("").List(ctx, metav1.ListOptions{})
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(all.Items), 7)
	require.NotEmpty(t, all.ResourceVersion)

	on, err := clients.CoreV1().Pods("services").List(ctx,
		metav1.ListOptions{LabelSelector: "app=db", FieldSelector: "spec.nodeName=ncn-w002"})
	require.NoError(t, err)
	require.Len(t, on.Items, 1)
	require.Equal(t, "db-1", on.Items[0].Name)

	none, err := clients.CoreV1().Events("").List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.name=db-1"})
	require.NoError(t, err)
	require.Empty(t, none.Items)

	_, err = clients.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "spec.color=red"})
	require.True(t, apierrors.IsBadRequest(err), err)

	_, err = clients.NetworkingV1().Ingresses("").List(ctx, metav1.ListOptions{})
	require.True(t, apierrors.IsNotFound(err), "the fake does not serve Ingresses: %v", err)
}

func TestChunks(t *testing.T) {
	cluster := newTestCluster(t)
	for i := range 25 {
		cluster.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Namespace: "many", Name: fmt.Sprintf("p-%02d", i)}, Node: "ncn-w001",
		})
	}
	clients, _, handler := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	pods := clients.CoreV1().Pods("many")

	first, err := pods.List(ctx, metav1.ListOptions{Limit: 10})
	require.NoError(t, err)
	require.Len(t, first.Items, 10)
	require.EqualValues(t, 15, *first.RemainingItemCount)

	// All chunks come from one snapshot, even if the pods change in between.
	cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Namespace: "many", Name: "p-15-later"}, Node: "ncn-w001"})
	names := podNames(first)
	token := first.Continue
	for token != "" {
		next, err := pods.List(ctx, metav1.ListOptions{Limit: 10, Continue: token})
		require.NoError(t, err)
		require.Equal(t, first.ResourceVersion, next.ResourceVersion)
		names = append(names, podNames(next)...)
		token = next.Continue
	}
	require.Len(t, names, 25)
	require.NotContains(t, names, "p-15-later")

	// An expired snapshot results in 410, with a token that continues in the current state.
	restarted, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	_, err = restarted.CoreV1().Pods("many").List(ctx, metav1.ListOptions{Limit: 10, Continue: first.Continue})
	require.True(t, apierrors.IsResourceExpired(err), err)
	var status *apierrors.StatusError
	require.ErrorAs(t, err, &status)
	rest, err := pods.List(ctx, metav1.ListOptions{Continue: status.ErrStatus.Continue})
	require.NoError(t, err)
	require.Len(t, rest.Items, 16)

	_, err = pods.List(ctx, metav1.ListOptions{Continue: "nonsense"})
	require.True(t, apierrors.IsBadRequest(err), err)

	// A resourceVersion that is too old or too new is rejected, and "0" means any.
	_, err = pods.List(ctx, metav1.ListOptions{
		ResourceVersion: "1", ResourceVersionMatch: metav1.ResourceVersionMatchExact,
	})
	require.True(t, apierrors.IsResourceExpired(err), err)
	response := httptest.NewRecorder() // client-go would retry
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/api/v1/pods?resourceVersion=99999999", nil))
	require.Contains(t, response.Body.String(), metav1.CauseTypeResourceVersionTooLarge)
	_, err = pods.List(ctx, metav1.ListOptions{ResourceVersion: "0"})
	require.NoError(t, err)
}

func podNames(list *corev1.PodList) []string {
	var names []string
	for _, p := range list.Items {
		names = append(names, p.Name)
	}
	return names
}

func TestChangeNodes(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	nodes := clients.CoreV1().Nodes()

	_, err := nodes.Patch(ctx, "ncn-w001", types.StrategicMergePatchType, []byte(`{"spec":{"unschedulable":true}}`),
		metav1.PatchOptions{})
	require.NoError(t, err)
	_, err = nodes.Patch(ctx, "ncn-w001", types.MergePatchType, []byte(`{"metadata":{"labels":{"x":"1"}}}`),
		metav1.PatchOptions{})
	require.NoError(t, err)
	patched, err := nodes.Patch(ctx, "ncn-w001", types.JSONPatchType,
		[]byte(`[{"op":"replace","path":"/metadata/labels/x","value":"2"}]`), metav1.PatchOptions{})
	require.NoError(t, err)
	require.Equal(t, "2", patched.Labels["x"])

	kept, _ := cluster.Kubernetes().Node("ncn-w001")
	require.True(t, kept.Unschedulable)
	require.Equal(t, "2", kept.Labels["x"])

	// A dry run returns the would-be result, and changes nothing.
	dry, err := nodes.Patch(ctx, "ncn-w001", types.MergePatchType, []byte(`{"spec":{"unschedulable":null}}`),
		metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
	require.NoError(t, err)
	require.False(t, dry.Spec.Unschedulable)
	kept, _ = cluster.Kubernetes().Node("ncn-w001")
	require.True(t, kept.Unschedulable)

	patched.Spec.Unschedulable = false
	updated, err := nodes.Update(ctx, patched, metav1.UpdateOptions{})
	require.NoError(t, err)
	require.False(t, updated.Spec.Unschedulable)

	patched.Labels["x"] = "3"
	_, err = nodes.Update(ctx, patched, metav1.UpdateOptions{})
	require.True(t, apierrors.IsConflict(err))
	require.EqualError(t, err, `Operation cannot be fulfilled on nodes "ncn-w001": the object has been modified; `+
		`please apply your changes to the latest version and try again`)

	_, err = nodes.Patch(ctx, "ncn-w001", types.ApplyPatchType, []byte(`{}`), metav1.PatchOptions{FieldManager: "x"})
	require.True(t, apierrors.IsUnsupportedMediaType(err), err)
	_, err = nodes.Patch(ctx, "ncn-w009", types.MergePatchType, []byte(`{}`), metav1.PatchOptions{})
	require.True(t, apierrors.IsNotFound(err), err)
	_, err = clients.CoreV1().Pods("services").Patch(ctx, "db-0", types.MergePatchType, []byte(`{}`),
		metav1.PatchOptions{})
	require.True(t, apierrors.IsMethodNotSupported(err), err)
	_, err = clients.CoreV1().Secrets("services").Create(ctx, &corev1.Secret{}, metav1.CreateOptions{})
	require.True(t, apierrors.IsMethodNotSupported(err), err)
}

func newEviction(name string, options *metav1.DeleteOptions) *policyv1.Eviction {
	return &policyv1.Eviction{ObjectMeta: metav1.ObjectMeta{Namespace: "services", Name: name}, DeleteOptions: options}
}

func TestEvict(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	policy := clients.PolicyV1().Evictions("services")
	web := []string{}
	for _, p := range cluster.Kubernetes().Pods() {
		if p.Labels["app"] == "web" {
			web = append(web, p.Name)
		}
	}

	require.NoError(t, policy.Evict(ctx,
		newEviction(web[0], &metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}})))
	require.True(t, podExists(cluster, web[0]), "a dry run")

	wrong := types.UID("another")
	err := policy.Evict(ctx, newEviction(web[0],
		&metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &wrong}}))
	require.True(t, apierrors.IsConflict(err), err)
	require.ErrorContains(t, err, "the UID in the precondition (another) does not match the UID in record (")

	require.NoError(t, policy.Evict(ctx, newEviction(web[0], nil)))
	require.Eventually(t, func() bool { return !podExists(cluster, web[0]) }, time.Minute, 5*time.Millisecond)
	err = policy.Evict(ctx, newEviction(web[0], nil))
	require.True(t, apierrors.IsNotFound(err), err)

	err = clients.PolicyV1beta1().Evictions("services").Evict(ctx,
		&policyv1beta1.Eviction{ObjectMeta: metav1.ObjectMeta{Namespace: "services", Name: web[1]}})
	require.True(t, apierrors.IsBadRequest(err), err)

	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "services", Name: "one"}, MinAvailable: "100%",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": "db"}},
	})
	err = policy.Evict(ctx, newEviction("db-0", nil))
	require.True(t, apierrors.IsTooManyRequests(err), err)
	require.True(t, apierrors.HasStatusCause(err, policyv1.DisruptionBudgetCause), err)
	require.EqualError(t, err, "Cannot evict pod as it would violate the pod's disruption budget.")

	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "services", Name: "two"}, MinAvailable: "1", Selector: &kube.Selector{},
	})
	err = policy.Evict(ctx, newEviction("db-0", nil))
	require.True(t, apierrors.IsInternalError(err), err)
	require.ErrorContains(t, err,
		"This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.")
	require.True(t, podExists(cluster, "db-0"))
}

func podExists(cluster *fakes.Cluster, name string) bool {
	return slices.ContainsFunc(cluster.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Name == name })
}

func TestDelete(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	lone := cluster.Kubernetes().AddPod(kube.Pod{
		Meta: kube.Meta{Namespace: "services", Name: "lone"}, Node: "ncn-w001",
	})
	pods := clients.CoreV1().Pods("services")

	wrong := types.UID("another")
	version := "1"
	for _, p := range []*metav1.Preconditions{{UID: &wrong}, {ResourceVersion: &version}} {
		err := pods.Delete(ctx, "lone", metav1.DeleteOptions{Preconditions: p})
		require.True(t, apierrors.IsConflict(err), err)
		require.ErrorContains(t, err, `Operation cannot be fulfilled on Pod "lone": the `)
	}

	require.NoError(t, pods.Delete(ctx, "lone", metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}}))
	require.True(t, podExists(cluster, "lone"))

	uid := types.UID(lone.UID)
	now := int64(0)
	require.NoError(t, pods.Delete(ctx, "lone", metav1.DeleteOptions{
		GracePeriodSeconds: &now, Preconditions: &metav1.Preconditions{UID: &uid},
	}))
	require.False(t, podExists(cluster, "lone"))
	require.True(t, apierrors.IsNotFound(pods.Delete(ctx, "lone", metav1.DeleteOptions{})))

	err := clients.CoreV1().Nodes().Delete(ctx, "ncn-w003",
		metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &wrong}})
	require.True(t, apierrors.IsConflict(err), err)
	_, exists := cluster.Kubernetes().Node("ncn-w003")
	require.True(t, exists)

	err = clients.CoreV1().Nodes().DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	require.True(t, apierrors.IsMethodNotSupported(err), err)
}

func nextWatchEvent(t *testing.T, watcher watch.Interface) watch.Event {
	t.Helper()
	select {
	case e, ok := <-watcher.ResultChan():
		require.True(t, ok, "the watch ended")
		return e
	case <-time.After(time.Minute):
		require.Fail(t, "the watch sent no event")
		return watch.Event{}
	}
}

// nextNodeEvent returns the next event as "TYPE name", and the Node's resourceVersion.
func nextNodeEvent(t *testing.T, watcher watch.Interface) (what string, version string) {
	t.Helper()
	e := nextWatchEvent(t, watcher)
	node, ok := e.Object.(*corev1.Node)
	require.True(t, ok, "%T", e.Object)
	return string(e.Type) + " " + node.Name, node.ResourceVersion
}

// A watch with a selector reports ADDED for objects that start to match, and DELETED for those that
// stop.
func TestWatch(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	list, err := clients.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	require.NoError(t, err)

	cordoned, err := clients.CoreV1().Nodes().Watch(ctx, metav1.ListOptions{
		ResourceVersion: list.ResourceVersion, FieldSelector: "spec.unschedulable=true",
	})
	require.NoError(t, err)
	defer cordoned.Stop()
	labelled, err := clients.CoreV1().Nodes().Watch(ctx,
		metav1.ListOptions{LabelSelector: "kubernetes.io/hostname=ncn-w001"})
	require.NoError(t, err)
	defer labelled.Stop()
	what, _ := nextNodeEvent(t, labelled)
	require.Equal(t, "ADDED ncn-w001", what, "without a version, the existing objects come first")

	cluster.Kubernetes().Cordon("ncn-w001", "root")
	what, added := nextNodeEvent(t, cordoned)
	require.Equal(t, "ADDED ncn-w001", what)
	what, _ = nextNodeEvent(t, labelled)
	require.Equal(t, "MODIFIED ncn-w001", what)

	cluster.Kubernetes().Uncordon("ncn-w001")
	for {
		what, version := nextNodeEvent(t, cordoned)
		if what != "MODIFIED ncn-w001" { // the controller's taint
			require.Equal(t, "DELETED ncn-w001", what)
			require.NotEqual(t, added, version, "a deletion has its own version")
			break
		}
	}

	short := int64(1)
	ending, err := clients.CoreV1().Pods("").Watch(ctx, metav1.ListOptions{
		ResourceVersion: list.ResourceVersion, TimeoutSeconds: &short, FieldSelector: "metadata.name=nobody",
	})
	require.NoError(t, err)
	_, open := <-ending.ResultChan()
	require.False(t, open, "the watch ends when its time is over, without an error")
}

// A watch from an expired version reports 410 as an event.
func TestWatchGone(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	fakeaccess.ClusterOf(cluster).KubeAdmin().CompactWatchHistory()

	watching, err := clients.CoreV1().Pods("").Watch(contextWithTimeout(t), metav1.ListOptions{ResourceVersion: "1"})
	require.NoError(t, err)
	defer watching.Stop()

	e := nextWatchEvent(t, watching)
	require.Equal(t, watch.Error, e.Type)
	require.True(t, apierrors.IsResourceExpired(apierrors.FromObject(e.Object)), e.Object)
}

// Informers sync and receive changes, with and without streamed lists.
func TestInformer(t *testing.T) {
	for _, plain := range []bool{false, true} {
		t.Run(fmt.Sprintf("plain=%v", plain), func(t *testing.T) {
			cluster := newTestCluster(t)
			var mu sync.Mutex
			requests := map[string]int{}
			countRequest := func(e fakekube.Event) {
				mu.Lock()
				defer mu.Unlock()
				requests[e.Verb]++
			}
			clients, _, _ := startTestServer(t, fakekube.Config{
				Cluster: cluster, NoWatchList: plain, OnEvent: countRequest,
			})

			ctx, cancel := context.WithCancel(contextWithTimeout(t))
			factory := informers.NewSharedInformerFactory(clients, 0)
			pods := factory.Core().V1().Pods()
			informer := pods.Informer()
			factory.Start(ctx.Done())
			require.True(t, cache.WaitForCacheSync(ctx.Done(), informer.HasSynced))
			require.Len(t, informer.GetStore().List(), len(cluster.Kubernetes().Pods()))

			cluster.Kubernetes().AddPod(kube.Pod{
				Meta: kube.Meta{Namespace: "services", Name: "late"}, Node: "ncn-w001",
			})
			require.Eventually(t, func() bool {
				_, err := pods.Lister().Pods("services").Get("late")
				return err == nil
			}, time.Minute, 5*time.Millisecond)

			now := int64(0)
			require.NoError(t, clients.CoreV1().Pods("services").Delete(ctx, "late",
				metav1.DeleteOptions{GracePeriodSeconds: &now}))
			require.Eventually(t, func() bool {
				_, err := pods.Lister().Pods("services").Get("late")
				return apierrors.IsNotFound(err)
			}, time.Minute, 5*time.Millisecond)

			cancel()
			factory.Shutdown()
			mu.Lock()
			defer mu.Unlock()
			require.Equal(t, plain, requests["list"] > 0, "%v", requests)
			require.Positive(t, requests["watch"])
		})
	}
}

// Stopping the server ends its watches. goleak checks for leaked goroutines.
func TestServerEnds(t *testing.T) {
	tests := map[string]func(*httptest.Server, *fakekube.Handler){
		"handler":  func(_ *httptest.Server, h *fakekube.Handler) { h.Close() },
		"close":    func(s *httptest.Server, _ *fakekube.Handler) { _ = s.Config.Close() },
		"shutdown": func(s *httptest.Server, _ *fakekube.Handler) { _ = s.Config.Shutdown(context.Background()) },
		"clients":  func(s *httptest.Server, _ *fakekube.Handler) { s.CloseClientConnections() },
	}
	for name, end := range tests {
		t.Run(name, func(t *testing.T) {
			clients, server, handler := startTestServer(t, fakekube.Config{Cluster: newTestCluster(t)})
			ctx := contextWithTimeout(t)
			var watches []watch.Interface
			for range 3 {
				watcher, err := clients.CoreV1().Pods("").Watch(ctx,
					metav1.ListOptions{FieldSelector: "metadata.name=nobody", AllowWatchBookmarks: true})
				require.NoError(t, err)
				watches = append(watches, watcher)
			}

			end(server, handler)

			for _, watcher := range watches {
				select {
				case <-watcher.ResultChan():
				case <-time.After(time.Minute):
					require.Fail(t, "the watch continues")
				}
			}
			if name == "handler" {
				_, err := clients.CoreV1().Pods("").Watch(ctx, metav1.ListOptions{})
				require.True(t, apierrors.IsServiceUnavailable(err), err)
			}
		})
	}
}

func TestToken(t *testing.T) {
	token := lifecycle.NewSecret("s3cr3t")
	clients, server, _ := startTestServer(t, fakekube.Config{Cluster: newTestCluster(t), Token: token})

	_, err := clients.CoreV1().Nodes().List(contextWithTimeout(t), metav1.ListOptions{})
	require.NoError(t, err)

	wrongToken := newClientset(t, server, lifecycle.NewSecret("guess"))
	_, err = wrongToken.CoreV1().Nodes().List(contextWithTimeout(t), metav1.ListOptions{})
	require.True(t, apierrors.IsUnauthorized(err), err)

	anonymous := newClientset(t, server, lifecycle.Secret{})
	_, err = anonymous.CoreV1().Nodes().List(contextWithTimeout(t), metav1.ListOptions{})
	require.True(t, apierrors.IsUnauthorized(err), err)
	_, err = anonymous.Discovery().ServerVersion()
	require.NoError(t, err, "the version needs no token")
}

func TestForbidden(t *testing.T) {
	clients, _, _ := startTestServer(t, fakekube.Config{
		Cluster: newTestCluster(t),
		Allow: func(verb, _, resource, subresource, namespace string) bool {
			return verb == "list" && resource == "pods" && subresource == "" && namespace == ""
		},
	})
	ctx := contextWithTimeout(t)

	_, err := clients.CoreV1().Pods("").List(ctx, metav1.ListOptions{})
	require.NoError(t, err)

	const user = `User "lifecycle" cannot `
	_, err = clients.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	require.True(t, apierrors.IsForbidden(err))
	require.EqualError(t, err, `nodes is forbidden: `+user+`list resource "nodes" in API group "" at the cluster scope`)

	err = clients.PolicyV1().Evictions("services").Evict(ctx, newEviction("db-0", nil))
	require.EqualError(t, err,
		`pods "db-0" is forbidden: `+user+`create resource "pods/eviction" in API group "" in the namespace "services"`)

	_, err = clients.PolicyV1().PodDisruptionBudgets("services").Get(ctx, "b", metav1.GetOptions{})
	require.EqualError(t, err, `poddisruptionbudgets.policy "b" is forbidden: `+user+
		`get resource "poddisruptionbudgets" in API group "policy" in the namespace "services"`)
}

// Faults armed on the cluster apply to HTTP requests.
func TestFaults(t *testing.T) {
	cluster := newTestCluster(t)
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: cluster})
	ctx := contextWithTimeout(t)
	cordon := func() error {
		_, err := clients.CoreV1().Nodes().Patch(ctx, "ncn-w001", types.MergePatchType,
			[]byte(`{"spec":{"unschedulable":true}}`), metav1.PatchOptions{})
		return err
	}

	cluster.Fail(fakes.KubePatchNode.On("ncn-w001"), lifecycle.Unavailable)
	require.True(t, apierrors.IsServiceUnavailable(cordon()))
	kept, _ := cluster.Kubernetes().Node("ncn-w001")
	require.False(t, kept.Unschedulable)

	cluster.LoseReply(fakes.KubePatchNode.On("ncn-w001"))
	err := cordon()
	require.ErrorIs(t, err, io.EOF, "the connection ends without a response")
	kept, _ = cluster.Kubernetes().Node("ncn-w001")
	require.True(t, kept.Unschedulable, "the patch was applied anyway")
}

func TestDiscovery(t *testing.T) {
	clients, _, _ := startTestServer(t, fakekube.Config{Cluster: newTestCluster(t)})

	_, lists, err := clients.Discovery().ServerGroupsAndResources()
	require.NoError(t, err)
	found := map[string]string{}
	for _, l := range lists {
		for _, r := range l.APIResources {
			found[l.GroupVersion+" "+r.Name] = r.Kind
		}
	}
	wantKinds := map[string]string{
		"v1 nodes":                       "Node",
		"v1 pods":                        "Pod",
		"v1 pods/eviction":               "Eviction",
		"v1 configmaps":                  "ConfigMap",
		"apps/v1 daemonsets":             "DaemonSet",
		"policy/v1 poddisruptionbudgets": "PodDisruptionBudget",
	}
	for name, kind := range wantKinds {
		require.Equal(t, kind, found[name], name)
	}

	_, err = clients.Discovery().OpenAPISchema()
	require.NoError(t, err, "kubectl reads it as a protocol buffer")
	paths, err := clients.Discovery().OpenAPIV3().Paths()
	require.NoError(t, err)
	require.Contains(t, paths, "apis/policy/v1")
	schema, err := paths["api/v1"].Schema("application/json")
	require.NoError(t, err)
	require.Contains(t, string(schema), "fieldValidation")

	supported, err := discovery.IsResourceEnabled(clients.Discovery(), corev1.SchemeGroupVersion.WithResource("nodes"))
	require.NoError(t, err)
	require.True(t, supported)
}
