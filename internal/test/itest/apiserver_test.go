package itest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/kube/kubetest"
)

// TestAPIServer runs the conformance suite of package kube against a real kube-apiserver, with only
// the permissions of the documented ClusterRole. CSM 1.2 ships version 1.20, which has neither
// evictions nor PodDisruptionBudgets in policy/v1.
func TestAPIServer(t *testing.T) {
	level.SkipUnlessFull(t, "starts a Kubernetes API server")

	binary := buildCommand(t, "./etcdmember")
	for _, version := range []string{"1.20.3", "1.34.3"} {
		t.Run(version, func(t *testing.T) {
			s := startAPIServer(t, binary, version)
			harness := kubetest.Harness{
				API: s.newClient(t, "restricted"), Node: "ncn-w001", AddPod: s.addPod, AddBudget: s.addBudget,
				Timeout: patience,
			}

			t.Run("conformance", func(t *testing.T) { kubetest.Run(t, harness) })
			t.Run("volumes and heartbeats", s.testNodeState)
			t.Run("dry runs", s.testDryRuns)
			t.Run("a drain", s.testDrain)
			t.Run("a pod with a fixed node", s.testFixedNode)
			t.Run("two processes race for disruptions", s.testDisruptionRace)
			t.Run("the manifest of the server", s.applyServerManifest)
		})
	}
}

// apiServer is a kube-apiserver with the disruption controller. The test plays the kubelet of
// ncn-w001.
type apiServer struct {
	url   string
	admin *kubernetes.Clientset
}

func startAPIServer(t *testing.T, etcdmember, version string) *apiServer {
	t.Helper()
	bin := filepath.Dir(findCondaProgram(t, "kubernetes-"+version, "kube-apiserver"))
	dir := t.TempDir()

	etcd := "http://127.0.0.1:" + freePort(t, "tcp")
	peer := "http://127.0.0.1:" + freePort(t, "tcp")
	port := freePort(t, "tcp")
	startProcess(t, filepath.Join(dir, "etcd.log"), etcdmember, "--data-dir", filepath.Join(dir, "etcd"),
		"--listen-client-urls", etcd, "--advertise-client-urls", etcd,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--initial-cluster", "default="+peer, "--unsafe-no-fsync")

	_, key := newAuthority(t).issueCertificate("service-accounts")
	accounts, tokens := filepath.Join(dir, "accounts.key"), filepath.Join(dir, "tokens.csv")
	require.NoError(t, os.WriteFile(accounts, []byte(key), 0o600))
	require.NoError(t, os.WriteFile(tokens,
		[]byte("admin,admin,1,system:masters\nrestricted,restricted,2\nnobody,nobody,3\n"), 0o600))
	server := startProcess(t, filepath.Join(dir, "apiserver.log"), filepath.Join(bin, "kube-apiserver"),
		"--etcd-servers", etcd,
		"--bind-address", "127.0.0.1", "--advertise-address", "127.0.0.1", "--secure-port", port,
		"--cert-dir", filepath.Join(dir, "certs"),
		"--token-auth-file", tokens, "--authorization-mode", "RBAC", "--service-cluster-ip-range", "10.0.0.0/24",
		"--service-account-issuer", "https://kubernetes", "--service-account-key-file", accounts,
		"--service-account-signing-key-file", accounts,
		// No controller is running that would create service accounts or remove the taint.
		"--disable-admission-plugins", "ServiceAccount,TaintNodesByCondition")

	s := &apiServer{url: "https://127.0.0.1:" + port}
	s.admin = s.newClientset(t, "admin")
	require.Eventually(t, func() bool {
		select {
		case <-server.ended:
			log, _ := os.ReadFile(server.log)
			t.Errorf("the API server ended:\n%s", log[max(0, len(log)-2000):])
			return true
		default:
			return s.admin.RESTClient().Get().AbsPath("/readyz").Do(t.Context()).Error() == nil
		}
	}, 5*time.Minute, 100*time.Millisecond)

	s.startDisruptionController(t, bin, dir)
	s.createBaseObjects(t)

	kubelet, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { s.runFakeKubelet(kubelet) })
	t.Cleanup(func() { stop(); wg.Wait() })
	return s
}

// startDisruptionController starts the kube-controller-manager in bin, with its files in dir.
func (s *apiServer) startDisruptionController(t *testing.T, bin, dir string) {
	t.Helper()
	kubeconfig := filepath.Join(dir, "kubeconfig")
	require.NoError(t, os.WriteFile(kubeconfig,
		fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "c", "user": {"token": "admin"}}],
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}]}`, s.url), 0o600))

	startProcess(t, filepath.Join(dir, "controllers.log"), filepath.Join(bin, "kube-controller-manager"),
		"--kubeconfig", kubeconfig,
		"--controllers", "disruption", "--leader-elect=false", "--secure-port", freePort(t, "tcp"),
		"--bind-address", "127.0.0.1")
}

func (s *apiServer) newClientset(t *testing.T, token string) *kubernetes.Clientset {
	t.Helper()
	cfg := &rest.Config{Host: s.url, BearerToken: token, QPS: -1, TLSClientConfig: rest.TLSClientConfig{Insecure: true}}
	connections, err := rest.HTTPClientFor(cfg)
	require.NoError(t, err)
	t.Cleanup(connections.CloseIdleConnections)
	clients, err := kubernetes.NewForConfigAndClient(cfg, connections)
	require.NoError(t, err)
	return clients
}

func (s *apiServer) newClient(t *testing.T, token string) kube.API {
	t.Helper()
	return kubeclient.New(s.newClientset(t, token))
}

// createBaseObjects creates the node, the namespace, and a user who has only the documented role.
func (s *apiServer) createBaseObjects(t *testing.T) {
	t.Helper()
	ctx := testContext(t)
	node := &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: "ncn-w001", Labels: map[string]string{corev1.LabelHostname: "ncn-w001"}},
	}
	node, err := s.admin.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{})
	require.NoError(t, err)
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	_, err = s.admin.CoreV1().Nodes().UpdateStatus(ctx, node, metav1.UpdateOptions{})
	require.NoError(t, err)

	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "kubetest"}}
	_, err = s.admin.CoreV1().Namespaces().Create(ctx, namespace, metav1.CreateOptions{})
	require.NoError(t, err)

	s.grantRole(t, strings.Split(kubeclient.ClusterRoleYAML(), "\n---\n")[2])
	s.grantRole(t, `{metadata: {name: suite, namespace: kubetest},
  rules: [{apiGroups: [""], resources: [configmaps], verbs: [create, update, delete]},
    {apiGroups: [""], resources: [pods], verbs: [create]}]}`)

	var role rbacv1.ClusterRole
	require.NoError(t, yaml.Unmarshal([]byte(kubeclient.ClusterRoleYAML()), &role))
	_, err = s.admin.RbacV1().ClusterRoles().Create(ctx, &role, metav1.CreateOptions{})
	require.NoError(t, err)
	_, err = s.admin.RbacV1().ClusterRoleBindings().Create(ctx, &rbacv1.ClusterRoleBinding{
		ObjectMeta: metav1.ObjectMeta{Name: role.Name},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.UserKind, APIGroup: rbacv1.GroupName, Name: "restricted"}},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: role.Name},
	}, metav1.CreateOptions{})
	require.NoError(t, err)

	restricted := s.newClient(t, "restricted")
	require.Eventually(t, func() bool {
		_, err := restricted.Nodes(ctx)
		return err == nil
	}, patience, 10*time.Millisecond, "the authorizer reads roles from a cache")
}

// grantRole creates a Role, and binds it to the user restricted.
func (s *apiServer) grantRole(t *testing.T, manifest string) {
	t.Helper()
	var role rbacv1.Role
	require.NoError(t, yaml.Unmarshal([]byte(manifest), &role))
	_, err := s.admin.RbacV1().Roles(role.Namespace).Create(t.Context(), &role, metav1.CreateOptions{})
	require.NoError(t, err)

	_, err = s.admin.RbacV1().RoleBindings(role.Namespace).Create(t.Context(), &rbacv1.RoleBinding{
		ObjectMeta: metav1.ObjectMeta{Name: "restricted"},
		Subjects:   []rbacv1.Subject{{Kind: rbacv1.UserKind, APIGroup: rbacv1.GroupName, Name: "restricted"}},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: role.Name},
	}, metav1.CreateOptions{})
	require.NoError(t, err)
}

// runFakeKubelet removes terminating pods, and reports images that it may not pull.
func (s *apiServer) runFakeKubelet(ctx context.Context) {
	now := int64(0)
	for ctx.Err() == nil {
		changes, err := s.admin.CoreV1().Pods("").Watch(ctx, metav1.ListOptions{})
		if err != nil {
			continue
		}
		for change := range changes.ResultChan() {
			switch p, ok := change.Object.(*corev1.Pod); {
			case !ok || change.Type == watch.Deleted:
			case p.DeletionTimestamp != nil:
				_ = s.admin.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name,
					metav1.DeleteOptions{GracePeriodSeconds: &now, Preconditions: &metav1.Preconditions{UID: &p.UID}})
			case change.Type == watch.Added && p.Spec.Containers[0].ImagePullPolicy == corev1.PullNever:
				waiting := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ErrImageNeverPull"}}
				p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: p.Spec.Containers[0].Name, State: waiting}}
				_, _ = s.admin.CoreV1().Pods(p.Namespace).UpdateStatus(ctx, p, metav1.UpdateOptions{})
			}
		}
		changes.Stop()
	}
}

// newPodObject converts a pod to its API object, without a node or a status.
func newPodObject(want kube.Pod) *corev1.Pod {
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: want.Namespace, Name: want.Name, Labels: want.Labels, Annotations: want.Annotations,
		},
		Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "main", Image: "pause"}}},
	}
	for _, o := range want.Owners {
		p.OwnerReferences = append(p.OwnerReferences, metav1.OwnerReference{
			APIVersion: o.APIVersion, Kind: o.Kind, Name: o.Name, UID: types.UID(o.UID), Controller: &o.Controller,
		})
	}

	for _, name := range want.EmptyDirs {
		p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{
			Name: name, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}},
		})
	}
	for _, name := range want.Claims {
		claim := &corev1.PersistentVolumeClaimVolumeSource{ClaimName: name}
		p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{
			Name: name, VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: claim},
		})
	}
	for i, dir := range want.HostPaths {
		name := fmt.Sprint("host-", i)
		main := &p.Spec.Containers[0]
		parent := corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: filepath.Dir(dir)}}
		p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: name, VolumeSource: parent})
		main.VolumeMounts = append(main.VolumeMounts,
			corev1.VolumeMount{Name: name, MountPath: dir, SubPath: filepath.Base(dir)},
			corev1.VolumeMount{Name: name, MountPath: "/" + name, ReadOnly: true})
	}
	if want.ToleratesCordon {
		p.Spec.Tolerations = []corev1.Toleration{
			{Key: corev1.TaintNodeUnschedulable, Operator: corev1.TolerationOpExists},
		}
	}

	return p
}

// addPod creates a pod, binds it to its node, and sets its status as a kubelet would.
func (s *apiServer) addPod(ctx context.Context, want kube.Pod) error {
	p, err := s.admin.CoreV1().Pods(want.Namespace).Create(ctx, newPodObject(want), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	if want.Node != "" {
		p, err = s.bindPod(ctx, p, want.Node)
		if err != nil {
			return err
		}
	}

	p.Status.Phase = corev1.PodPhase(want.Phase)
	if want.Phase == kube.Running {
		p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
		p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "main", Ready: true}}
	}
	_, err = s.admin.CoreV1().Pods(want.Namespace).UpdateStatus(ctx, p, metav1.UpdateOptions{})
	return err
}

// bindPod assigns a pod to a node, as the scheduler does, and returns the updated pod.
func (s *apiServer) bindPod(ctx context.Context, p *corev1.Pod, node string) (*corev1.Pod, error) {
	pods := s.admin.CoreV1().Pods(p.Namespace)
	binding := &corev1.Binding{
		ObjectMeta: metav1.ObjectMeta{Name: p.Name}, Target: corev1.ObjectReference{Kind: "Node", Name: node},
	}
	if err := pods.Bind(ctx, binding, metav1.CreateOptions{}); err != nil {
		return nil, err
	}
	return pods.Get(ctx, p.Name, metav1.GetOptions{})
}

// addBudget creates a PodDisruptionBudget. It falls back to v1beta1 for Kubernetes 1.20.
func (s *apiServer) addBudget(ctx context.Context, want kube.PodDisruptionBudget) error {
	var err error
	for _, version := range []string{"v1", "v1beta1"} {
		body, _ := json.Marshal(map[string]any{
			"apiVersion": "policy/" + version, "kind": "PodDisruptionBudget",
			"metadata": map[string]string{"name": want.Name},
			"spec": map[string]any{
				"minAvailable": json.RawMessage(want.MinAvailable),
				"selector":     map[string]any{"matchLabels": want.Selector.MatchLabels},
			},
		})

		err = s.admin.RESTClient().Post().
			AbsPath("/apis/policy", version, "namespaces", want.Namespace, "poddisruptionbudgets").
			Body(body).SetHeader("Content-Type", "application/json").Do(ctx).Error()
		if err == nil {
			return s.waitForBudgetStatus(ctx, version, want)
		}
		if !apierrors.IsNotFound(err) {
			return err
		}
	}
	return err
}

// waitForBudgetStatus waits until the disruption controller has processed the budget. Until then,
// the API server refuses every eviction of the budget's pods.
func (s *apiServer) waitForBudgetStatus(ctx context.Context, version string, b kube.PodDisruptionBudget) error {
	return wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, patience, true,
		func(ctx context.Context) (bool, error) {
			body, err := s.admin.RESTClient().Get().
				AbsPath("/apis/policy", version, "namespaces", b.Namespace, "poddisruptionbudgets", b.Name).DoRaw(ctx)
			if err != nil {
				return false, err
			}

			var budget struct {
				Status struct{ ObservedGeneration int }
			}
			err = json.Unmarshal(body, &budget)
			return budget.Status.ObservedGeneration > 0, err
		})
}

// testDrain drains a node whose PodDisruptionBudget protects one of three pods: first by eviction,
// which times out, and then by deletion.
func (s *apiServer) testDrain(t *testing.T) {
	ctx := testContext(t)
	labels := map[string]string{"app": "web"}
	owner := kube.Owner{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "web", UID: "1", Controller: true}
	for _, name := range []string{"web-0", "web-1", "web-2"} {
		meta := kube.Meta{Namespace: "default", Name: name, Labels: labels, Owners: []kube.Owner{owner}}
		require.NoError(t, s.addPod(ctx, kube.Pod{Meta: meta, Node: "ncn-w001", Phase: kube.Running}))
	}
	require.NoError(t, s.addBudget(ctx, kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "default", Name: "web"}, MinAvailable: "1",
		Selector: &kube.Selector{MatchLabels: labels},
	}))

	api := s.newClient(t, "restricted")
	require.Eventually(t, func() bool {
		budgets, err := api.Budgets(ctx, "default")
		return err == nil && len(budgets) == 1 && budgets[0].Allowed == 2
	}, patience, 10*time.Millisecond, "the controller counts the three pods")

	rules := map[string]kube.Rule{"kubetest": {Action: kube.Skip}} // leftovers of the conformance suite
	untilBlocked, expire := withManualDeadline(t)
	err := kube.Drain(untilBlocked, api, "ncn-w001", kube.WithPolicy(kube.Policy{Namespaces: rules}),
		kube.WithProgress(func(p kube.Progress) {
			if p.Gone == 2 && len(p.Blockers) == 1 && len(p.Blockers[0].Budgets) == 1 {
				expire()
			}
		}))

	require.NoError(t, ctx.Err(), "the drain did not report its blocker")
	require.ErrorIs(t, err, lifecycle.Timeout)
	require.ErrorContains(t, err, "default/web")

	left, err := api.Pods(ctx, kube.PodQuery{Node: "ncn-w001", Namespace: "default"})
	require.NoError(t, err)
	require.Len(t, left.Pods, 1, "the budget keeps one pod")

	rules["default"] = kube.Rule{Action: kube.Delete, Reason: "a test"}
	require.NoError(t, kube.Drain(ctx, api, "ncn-w001", kube.WithPolicy(kube.Policy{Namespaces: rules})))
}

// The conformance suite shows that a pod that the scheduler has bound respects the cordon.
func (s *apiServer) testFixedNode(t *testing.T) {
	s.createObject(t, "/api/v1/namespaces/default/pods", `{"metadata":{"name":"fixed"},
		"spec":{"nodeName":"elsewhere","containers":[{"name":"main","image":"pause"}]}}`)

	list, err := s.newClient(t, "restricted").Pods(testContext(t), kube.PodQuery{Node: "elsewhere"})

	require.NoError(t, err)
	require.Len(t, list.Pods, 1)
	require.True(t, list.Pods[0].ToleratesCordon)
}

// createObject creates an object as the administrator.
func (s *apiServer) createObject(t *testing.T, path, manifest string) {
	t.Helper()
	post := s.admin.RESTClient().Post().AbsPath(path).SetHeader("Content-Type", "application/json")
	require.NoError(t, post.Body([]byte(manifest)).Do(t.Context()).Error())
}

func (s *apiServer) testNodeState(t *testing.T) {
	ctx := testContext(t)
	api := s.newClient(t, "restricted")
	_, err := kubelease.LastHeartbeat(ctx, api, "ncn-w001")
	require.ErrorIs(t, err, lifecycle.NotFound)

	s.createObject(t, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
		`{"metadata":{"name":"ncn-w001"},"spec":{"renewTime":"2024-01-02T03:04:05.000006Z"}}`)
	beat, err := kubelease.LastHeartbeat(ctx, api, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, time.Date(2024, 1, 2, 3, 4, 5, 6000, time.UTC), beat)

	// The Node's status lists pv-1, and only a VolumeAttachment lists pv-2.
	s.createObject(t, "/api/v1/persistentvolumes", `{"metadata":{"name":"pv-1"},"spec":{"accessModes":["ReadWriteOnce"],
		"capacity":{"storage":"1Gi"},"csi":{"driver":"rbd","volumeHandle":"1"}}}`)
	_, err = s.admin.CoreV1().Nodes().PatchStatus(ctx, "ncn-w001",
		[]byte(`{"status":{"volumesAttached":[{"name":"kubernetes.io/csi/rbd^1"}]}}`))
	require.NoError(t, err)
	s.createObject(t, "/apis/storage.k8s.io/v1/volumeattachments", `{"metadata":{"name":"csi-2"},
		"spec":{"attacher":"rbd","nodeName":"ncn-w001","source":{"persistentVolumeName":"pv-2"}}}`)
	_, err = s.admin.StorageV1().VolumeAttachments().Patch(ctx, "csi-2", types.MergePatchType,
		[]byte(`{"status":{"attached":true}}`), metav1.PatchOptions{}, "status")
	require.NoError(t, err)

	volumes, err := kube.AttachedVolumes(ctx, api, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, []string{"pv-1", "pv-2"}, volumes)
}
