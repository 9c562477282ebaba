package kubemodel

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
	"github.com/ncnkit/lifecycle/kube"
)

// The kinds of a workload. Static pods are those that the kubelet of each master creates from its
// manifests.
const (
	deployment  = "Deployment"
	statefulSet = "StatefulSet"
	daemonSet   = "DaemonSet"
	staticPods  = "Node"
)

// workload is a workload with its pods.
type workload struct {
	cluster *Cluster
	memkube.Workload
	owner  kube.Owner
	pods   []*item          // in the order of their creation
	byNode map[string]*item // only for a workload with one pod on each node
	dirty  bool
	placed int // number of used entries of On

	deployment, replicaSet *item // only for a Deployment

	servingPods  int
	availability simenv.Availability
}

func (w *workload) isPerNode() bool { return w.Kind == daemonSet || w.Kind == staticPods }

// allowsNode reports whether a new pod may run on a node that has some of the workload's pods
// already. w is nil for a pod without a workload.
func (w *workload) allowsNode(node string, siblings int) bool {
	switch {
	case w == nil:
		return true
	case w.Pinned:
		return siblings == 0 && slices.Contains(w.On, node)
	}
	return siblings == 0 || !w.AntiAffinity
}

// addWorkload adds a workload and its objects. The next run of the controllers creates the pods.
func (c *Cluster) addWorkload(w memkube.Workload) *workload {
	w.Labels, w.Annotations = maps.Clone(w.Labels), maps.Clone(w.Annotations)
	if w.Labels == nil {
		w.Labels = map[string]string{"app": w.Name}
	}
	if w.Containers == nil {
		w.Containers = []kube.Container{
			{Name: w.Name, Image: "artifactory.algol60.net/csm-docker/stable/" + w.Name + ":1.0.0"},
		}
	}
	if w.Grace == 0 {
		w.Grace = 30 * time.Second
	}

	added := &workload{cluster: c, Workload: w, byNode: map[string]*item{}, dirty: true}
	c.workloads = append(c.workloads, added)
	c.dirty = true
	added.addControllerObjects()
	return added
}

// addControllerObjects adds the workload's objects of the API group apps, and sets its pods' owner.
func (w *workload) addControllerObjects() {
	switch w.Kind {
	case staticPods: // owned by their Node
	case daemonSet:
		w.owner = w.addControllerObject("daemonsets", daemonSet, w.Name)
	case statefulSet:
		w.owner = w.addControllerObject("statefulsets", statefulSet, w.Name)
	default:
		parent := w.addControllerObject("deployments", deployment, w.Name)
		hash := stableid.UUID("template", w.Namespace, w.Name)[:8]
		w.Labels = maps.Clone(w.Labels)
		w.Labels["pod-template-hash"] = hash
		w.owner = w.addControllerObject("replicasets", "ReplicaSet", w.Name+"-"+hash, parent)
		w.deployment = w.cluster.findTable("apps", "deployments").findItem(w.Namespace, parent.Name)
		w.replicaSet = w.cluster.findTable("apps", "replicasets").findItem(w.Namespace, w.owner.Name)
	}
}

// addControllerObject adds an object that selects the workload's pods, and returns its reference.
func (w *workload) addControllerObject(resource, kind, name string, owners ...kube.Owner) kube.Owner {
	labels, _ := json.Marshal(w.Labels)
	spec := fmt.Sprintf(`{"replicas":%d,"selector":{"matchLabels":%s},"template":{"metadata":{"labels":%s}}}`,
		w.Replicas, labels, labels)
	switch kind {
	case daemonSet:
		spec = fmt.Sprintf(`{"selector":{"matchLabels":%s},"template":{"metadata":{"labels":%s},"spec":%s}}`,
			labels, labels, w.daemonPodSpecJSON())
	case deployment, "ReplicaSet":
		spec = string(w.replicatedSpecJSON(kind))
	}

	meta := kube.Meta{Namespace: w.Namespace, Name: name, Labels: w.Labels, Owners: owners}
	body := map[string]json.RawMessage{"spec": json.RawMessage(spec)}
	it := w.cluster.addObject(w.cluster.findTable("apps", resource), meta, body)
	return kube.Owner{APIVersion: "apps/v1", Kind: kind, Name: name, UID: it.rec.objectMeta().UID, Controller: true}
}

func (w *workload) daemonPodSpecJSON() []byte {
	var list []map[string]string
	for _, c := range w.Containers {
		list = append(list, map[string]string{"name": c.Name, "image": c.Image})
	}

	toleration := map[string]string{"operator": "Exists"}
	if !w.ToleratesAllTaints {
		toleration["key"] = controlPlaneRole
	}
	spec, _ := json.Marshal(map[string]any{"containers": list, "tolerations": []any{toleration}})
	return spec
}

// needsDaemonPod reports whether a DaemonSet has to create a pod for the node. Its controller skips
// a node with a taint that the pod does not tolerate (kubernetes, pkg/controller/daemon,
// NodeShouldRunDaemonPod).
func (w *workload) needsDaemonPod(n *kube.Node) bool {
	if w.Kind != daemonSet || w.byNode[n.Name] != nil {
		return false
	}
	return w.ToleratesAllTaints || !slices.ContainsFunc(n.Taints, repelsDaemonPods)
}

func repelsDaemonPods(t kube.Taint) bool {
	return t.Effect != "PreferNoSchedule" && t.Key != controlPlaneRole && !isTransientTaint(t)
}

// wakeDaemonSets simulates the controller, which sees the removal of a taint only after a while.
func (c *Cluster) wakeDaemonSets(old, now *kube.Node) {
	for _, w := range c.workloads {
		if w.needsDaemonPod(now) && !w.needsDaemonPod(old) {
			c.scheduleAfter(c.scaleByPace(time.Second), func() { w.dirty, c.dirty = true, true })
		}
	}
}

// removePod removes a pod from the workload's list.
func (w *workload) removePod(it *item) {
	if i := slices.Index(w.pods, it); i >= 0 {
		w.pods = slices.Delete(w.pods, i, i+1)
	}
	if node := it.rec.Pod.Node; w.byNode[node] == it {
		delete(w.byNode, node)
	}
}

// createMissingPods simulates the controller of the workload.
func (w *workload) createMissingPods() {
	switch w.Kind {
	case daemonSet:
		for _, n := range w.cluster.nodes.items {
			if w.needsDaemonPod(n.rec.Node) {
				w.byNode[n.name] = w.createPod(w.Name+"-"+w.cluster.nextPodSuffix(), n.name)
			}
		}
	case staticPods:
		for _, n := range w.cluster.nodes.items {
			m := w.cluster.machines[n.name]
			isRunningMaster := m != nil && m.Node.Role == lifecycle.Master && m.kubelet
			if isRunningMaster && w.byNode[n.name] == nil {
				w.byNode[n.name] = w.createPod(w.Name+"-"+n.name, n.name)
			}
		}
	case statefulSet: // a name is reused only after the old pod is gone, so there are never duplicates
		if len(w.pods) >= w.Replicas {
			return
		}
		for i := range w.Replicas {
			if name := fmt.Sprintf("%s-%d", w.Name, i); w.cluster.pods.findItem(w.Namespace, name) == nil {
				w.createPod(name, w.nextPresetNode())
			}
		}
	default:
		w.syncReplicaSet()
	}
}

// nextPresetNode returns NodeName, or the next node in On, or "".
func (w *workload) nextPresetNode() string {
	if w.NodeName != "" {
		return w.NodeName
	}
	if w.placed >= len(w.On) {
		return ""
	}
	w.placed++
	return w.On[w.placed-1]
}

func (w *workload) createPod(name, node string) *item {
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: w.Namespace, Name: name, Labels: w.Labels, Annotations: w.Annotations,
			Owners: []kube.Owner{w.owner},
		},
		Node: node, Phase: kube.Pending, EmptyDirs: w.EmptyDirs, Containers: w.Containers, GracePeriod: w.Grace,
		Claims: w.Claims, HostPaths: w.HostPaths,
		ToleratesCordon: w.ToleratesCordon || w.NodeName != "" || w.Kind == daemonSet,
		Conditions: []kube.Condition{
			{
				Type: "Ready", Status: "False", Reason: "ContainersNotReady", Message: "containers are not ready",
				Since: w.cluster.now(),
			},
		},
	}

	switch w.Kind {
	case statefulSet:
		p.Labels = maps.Clone(w.Labels)
		p.Labels["statefulset.kubernetes.io/pod-name"] = name
	case staticPods:
		n := w.cluster.nodes.findItem("", node).rec.Node
		p.Containers = w.cluster.machines[node].staticContainers(w.Name)
		p.Owners = []kube.Owner{{APIVersion: "v1", Kind: "Node", Name: node, UID: n.UID, Controller: true}}
		p.Annotations = map[string]string{
			"kubernetes.io/config.mirror": w.cluster.nextPodSuffix(), "kubernetes.io/config.source": "file",
		}
	}
	return w.cluster.addPod(p, w, w.StopTime)
}

// nextPodSuffix returns a unique suffix for a pod's name.
func (c *Cluster) nextPodSuffix() string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	c.suffixes++

	// A linear congruential generator makes the suffixes look random, but equal in each run.
	h := uint64(c.suffixes) * 0x9e3779b97f4a7c15
	b := make([]byte, 5)
	for i := range b {
		b[i] = letters[h>>32%uint64(len(letters))]
		h = h*6364136223846793005 + 1442695040888963407
	}
	return string(b)
}
