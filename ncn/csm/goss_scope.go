package csm

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// testSubject describes what a group of tests covers. Tests are matched by resource ID.
type testSubject struct {
	scope  ncn.TestScope
	ids    []string // a resource matches if its name contains one of them
	waiver string   // the gate or check on the same subject; waiving it covers these tests too

	// A test is never excused unless one of these fields is set.
	failsFor        nodeState // states of another node that make the test fail
	namespace, pods string    // the tested pods: their namespace ("" means all) and a substring of their names
}

// nodeState is a set of reasons why a node is out of service.
type nodeState int

const (
	nodeCordoned nodeState = 1 << iota
	nodeNotReady
	nodeMissing // in the inventory, but not in Kubernetes
)

// testSubjects is based on goss-testing/tests in csm-testing 1.2 to 1.6. The first match wins.
var testSubjects = []testSubject{
	{scope: ncn.OfCluster, ids: []string{nodesReadyTest}, failsFor: nodeCordoned | nodeNotReady},
	{scope: ncn.OfCluster, ids: []string{"k8s_nodes_have_running_pods"}, failsFor: nodeNotReady | nodeMissing},
	{scope: ncn.OfCluster, ids: []string{"k8s-istio-pod"}, namespace: "istio-system", pods: "istio-ingressgateway"},
	{scope: ncn.OfCluster, ids: []string{"k8s_service_console_running"}, namespace: "services", pods: "cray-console-"},
	{
		scope: ncn.OfCluster, ids: []string{"verify_etcd_health", "etcd_database_health", "k8s_etcd_cluster_balance"},
		namespace: "services", pods: "-etcd-",
	},
	// The Nexus, iPXE, Kea and TFTP tests fail only if the service has no running pod.
	{scope: ncn.OfCluster, ids: []string{"k8s_service_", "k8s_keycloak_healthy"}},
	{scope: ncn.OfCluster, ids: []string{"ceph_storage_health"}, waiver: "ceph-health"},
	{scope: ncn.OfCluster, ids: []string{"verify_rgw_health"}},
	// CSM 1.2 includes these tests in every node's health checks.
	{scope: ncn.OfCluster, ids: []string{"k8s_postgres_"}, pods: "-postgres-", waiver: "postgres"},
	{scope: ncn.OfCluster, ids: []string{
		"_backups_check", "k8s_velero_", "k8s_storageclasses", "k8s_sealed_secrets_", "kea_has_active_dhcp_leases",
		"goss-k8s-monitoring-url", "precache-images-health", "resolve_external_dns", "k8s_verify_spire_pods",
	}},
	// These tests pass on a cordoned node: MetalLB's speaker is a DaemonSet pod, and master_taint
	// ignores additional taints.
	{
		scope: ncn.OfNodeInCluster,
		ids:   []string{"check_static_routes", "bgp_neighbors_established", "k8s_nexus_can_pull"},
	},
	{scope: ncn.OfNode, ids: []string{
		"Mount: ", "File: ", "Service: ", "_label_master", "_label_worker", "check_clock_skew",
		"master_taint", "k8s_etcd_members", "k8s_etcd_endpoint_health",
	}},
}

const nodesReadyTest = "k8s_nodes_ready"

func subjectOf(suite string, test ncn.Test) testSubject {
	matches := func(id string) bool { return strings.Contains(test.Resource, id) }
	isUpgrade := suite == upgradeSuites+"master" || suite == upgradeSuites+"worker"
	if !isUpgrade && matches(nodesReadyTest) { // goss-k8s-psp-enabled.yaml of CSM 1.2 reuses the ID
		return testSubject{scope: ncn.OfCluster}
	}
	for _, s := range testSubjects {
		if slices.ContainsFunc(s.ids, matches) {
			return s
		}
	}
	if isUpgrade { // HPE runs these suites on an uncordoned node
		return testSubject{scope: ncn.OfServingNode}
	}
	return testSubject{scope: ncn.OfNode}
}

// excuseTests marks failed cluster tests as skipped if their subject is waived, or if the failures
// are explained by other nodes being out of service. It is up to the gates to decide whether those
// nodes block the run.
func excuseTests(ctx context.Context, t ncn.Task, suite string, tests []ncn.Test) {
	// Try the job's cached node list first. The full list is read only if failures remain.
	if nodelist.Hints(ctx) != nil && !jobscope.IsPreview(ctx) {
		excuseTestsBy(ctx, t, suite, tests, rereadLikelyOutNodes)
	}
	excuseTestsBy(ctx, t, suite, tests, func(ctx context.Context, m machine, _ []lifecycle.Node) ([]kube.Node, error) {
		return nodelist.All(ctx, m.site.Kube)
	})
}

// A nodeReader returns all Nodes. The result may use cached data, but never for a Node that it
// omits or shows as out of service.
type nodeReader func(ctx context.Context, m machine, inventory []lifecycle.Node) ([]kube.Node, error)

// rereadLikelyOutNodes re-reads the nodes that have a maintenance lock, and those that were out of
// service in the job's last Node listing.
func rereadLikelyOutNodes(ctx context.Context, m machine, inventory []lifecycle.Node) ([]kube.Node, error) {
	held, err := m.site.MaintenanceLocks(ctx)
	if err != nil {
		return nil, err
	}

	hints := nodelist.Hints(ctx)
	isLikelyOut := map[string]bool{}
	for _, n := range inventory {
		isLikelyOut[n.Name] = n.Role != lifecycle.Storage
	}
	for _, n := range hints {
		isLikelyOut[n.Name] = stateOfNode(n) != 0
	}
	for _, lock := range held {
		isLikelyOut[lock.Node] = true
	}
	maps.DeleteFunc(isLikelyOut, func(_ string, isOut bool) bool { return !isOut })
	return nodelist.Reread(ctx, m.site.Kube, hints, slices.Collect(maps.Keys(isLikelyOut)))
}

func excuseTestsBy(ctx context.Context, t ncn.Task, suite string, tests []ncn.Test, read nodeReader) {
	m := machineOf(t)
	var out outOfServiceNodes
	for i, test := range tests {
		if !test.Failed() {
			continue
		}

		subject := subjectOf(suite, test)
		if isWaived(t, subject.waiver) {
			tests[i].Skipped = true
			tests[i].Message = "waived by " + subject.waiver + ": " + test.Message
			continue
		}
		if subject.failsFor == 0 && subject.pods == "" {
			continue
		}

		if out == nil {
			out = readOutOfServiceNodes(ctx, m, read)
		}
		if len(out) == 0 {
			continue
		}

		causes := out.names(func(n outOfServiceNode) bool { return n.state&subject.failsFor != 0 })
		if subject.pods != "" {
			causes = out.explainPods(ctx, m.site.Kube, subject)
		}
		if len(causes) > 0 {
			reason := printable.SanitizeLine("other nodes are out of service: "+strings.Join(causes, ", "), maxMessage)
			tests[i].Skipped = true
			tests[i].Message = reason
			lifecycle.SetStepMessage(ctx, "the test "+test.Title+" is skipped: "+reason)
		}
	}
}

// skipTestsOfNextRelease skips the tests that a node's old image is bound to fail before an upgrade
// to a newer release. prerequisites.sh has already installed that release's tests, and some of them
// expect its paths, taints and services.
func (p *plugin) skipTestsOfNextRelease(ctx context.Context, t ncn.Task, tests []ncn.Test) error {
	isTooNew := func(test ncn.Test) bool {
		return test.Failed() && releaseSpecificTests.MatchString(test.Resource)
	}
	if t.Before != ncn.Disruption || !t.Outline.Erases || !slices.ContainsFunc(tests, isTooNew) {
		return nil
	}

	current, err := p.releaseOf(ctx, t.Outline.From)
	if err != nil {
		return err
	}
	if current == 0 {
		return nil
	}
	next, err := p.releaseOfNewImage(ctx, t)
	if err != nil {
		return err
	}
	if next <= current {
		return nil
	}

	for i, test := range tests {
		if isTooNew(test) {
			tests[i].Skipped = true
			lifecycle.SetStepWarning(ctx, "the test "+test.Title+" failed, but applies only to the new release")
		}
	}
	return nil
}

var releaseSpecificTests = regexp.MustCompile(`spire|master_taint|iscsi_cps_sanity|certifi_version`)

// outOfServiceNodes holds the nodes that are out of service, by name.
type outOfServiceNodes map[string]outOfServiceNode

type outOfServiceNode struct {
	state    nodeState
	isWorker bool
}

func stateOfNode(n kube.Node) (state nodeState) {
	if n.Unschedulable {
		state |= nodeCordoned
	}
	if isReady, _ := n.Ready(); !isReady {
		state |= nodeNotReady
	}
	return state
}

// readOutOfServiceNodes returns nil if m itself is out of service, or if a request fails.
func readOutOfServiceNodes(ctx context.Context, m machine, read nodeReader) outOfServiceNodes {
	if m.site.Kube == nil {
		return nil
	}
	self, err := m.site.Kube.Node(ctx, m.Name)
	if err != nil {
		return nil
	}
	if stateOfNode(self) != 0 {
		return nil
	}

	inventory, err := m.site.Inventory.Nodes(ctx)
	if err != nil {
		return nil
	}
	registered, err := read(ctx, m, inventory)
	if err != nil {
		return nil
	}

	out := make(outOfServiceNodes, len(inventory))
	for _, n := range inventory {
		if n.Role == lifecycle.Master || n.Role == lifecycle.Worker {
			out[n.Name] = outOfServiceNode{nodeMissing, n.Role == lifecycle.Worker}
		}
	}
	for _, n := range registered {
		out[n.Name] = outOfServiceNode{stateOfNode(n), out[n.Name].isWorker}
	}
	if out[m.Name].state != 0 {
		return nil
	}
	maps.DeleteFunc(out, func(_ string, n outOfServiceNode) bool { return n.state == 0 })
	return out
}

func (out outOfServiceNodes) names(keep func(outOfServiceNode) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(out)), func(name string) bool { return !keep(out[name]) })
}

// explainPods returns the out-of-service nodes that account for the subject's unhealthy pods. The
// result is empty if any such pod has another cause, or if a service has no ready pod.
func (out outOfServiceNodes) explainPods(ctx context.Context, api kube.API, subject testSubject) (causes []string) {
	list, err := api.Pods(ctx, kube.PodQuery{Namespace: subject.namespace})
	if err != nil {
		return nil
	}

	workers := out.names(func(n outOfServiceNode) bool { return n.isWorker })
	hasReadyPod := map[string]bool{} // by pod owner
	for _, pod := range list.Pods {
		var owner kube.Owner
		if len(pod.Owners) > 0 {
			owner = pod.Owners[0]
		}
		if !strings.Contains(pod.Name, subject.pods) || pod.Phase == kube.Succeeded || owner.Kind == "Job" {
			continue
		}

		isReady, _ := pod.Ready()
		isReady = isReady && pod.Deleting.IsZero()
		service := pod.Namespace + "/" + owner.Name
		hasReadyPod[service] = hasReadyPod[service] || isReady
		switch {
		case isReady:
		case out[pod.Node].state != 0:
			causes = append(causes, pod.Node)
		case pod.Node == "" && len(workers) > 0:
			causes = append(causes, workers...)
		default:
			return nil
		}
	}

	if slices.Contains(slices.Collect(maps.Values(hasReadyPod)), false) {
		return nil
	}
	slices.Sort(causes)
	return slices.Compact(causes)
}
