package kubemodel

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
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
	k *Cluster
	memkube.Workload
	owner  kube.Owner
	pods   []*item          // in the order of their creation
	byNode map[string]*item // of a workload with one pod on each node
	dirty  bool
	placed int // number of used entries of On
}

func (s *workload) isPerNode() bool { return s.Kind == daemonSet || s.Kind == staticPods }

// allowsNode reports whether a new pod may run on a node that has some of the workload's pods
// already. s is nil for a pod without a workload.
func (s *workload) allowsNode(node string, siblings int) bool {
	switch {
	case s == nil:
		return true
	case s.Pinned:
		return siblings == 0 && slices.Contains(s.On, node)
	}
	return siblings == 0 || !s.AntiAffinity
}

// addWorkload adds a workload and its objects. The next run of the controllers creates the pods.
func (k *Cluster) addWorkload(w memkube.Workload) *workload {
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
	s := &workload{k: k, Workload: w, byNode: map[string]*item{}, dirty: true}
	k.workloads = append(k.workloads, s)
	k.dirty = true
	if w.Kind == staticPods {
		return s
	}
	selector := s.Labels
	add := func(resource, kind, name string, owners []kube.Owner) kube.Owner {
		labels, _ := json.Marshal(selector)
		spec := fmt.Sprintf(`{"replicas":%d,"selector":{"matchLabels":%s},"template":{"metadata":{"labels":%s}}}`,
			w.Replicas, labels, labels)
		if kind == daemonSet {
			spec = fmt.Sprintf(`{"selector":{"matchLabels":%s},"template":{"metadata":{"labels":%s},"spec":%s}}`,
				labels, labels, s.daemonPodSpecJSON())
		}
		it := k.addObject(k.findTable("apps", resource),
			kube.Meta{Namespace: w.Namespace, Name: name, Labels: s.Labels, Owners: owners},
			map[string]json.RawMessage{"spec": json.RawMessage(spec)})
		return kube.Owner{APIVersion: "apps/v1", Kind: kind, Name: name, UID: it.rec.objectMeta().UID, Controller: true}
	}
	switch w.Kind {
	case daemonSet:
		s.owner = add("daemonsets", daemonSet, w.Name, nil)
	case statefulSet:
		s.owner = add("statefulsets", statefulSet, w.Name, nil)
	default:
		d := add("deployments", deployment, w.Name, nil)
		hash := stableid.UUID("template", w.Namespace, w.Name)[:8]
		s.Labels = maps.Clone(s.Labels)
		s.Labels["pod-template-hash"] = hash
		selector = s.Labels
		s.owner = add("replicasets", "ReplicaSet", w.Name+"-"+hash, []kube.Owner{d})
	}
	return s
}

func (s *workload) daemonPodSpecJSON() []byte {
	var list []map[string]string
	for _, c := range s.Containers {
		list = append(list, map[string]string{"name": c.Name, "image": c.Image})
	}
	toleration := map[string]string{"operator": "Exists"}
	if !s.ToleratesAllTaints {
		toleration["key"] = controlPlaneRole
	}
	spec, _ := json.Marshal(map[string]any{"containers": list, "tolerations": []any{toleration}})
	return spec
}

// lacksDaemonPod reports whether a DaemonSet has to create a pod for the node. Its controller skips
// a node with a taint that the pod does not tolerate (kubernetes, pkg/controller/daemon,
// NodeShouldRunDaemonPod).
func (s *workload) lacksDaemonPod(n *kube.Node) bool {
	return s.Kind == daemonSet && s.byNode[n.Name] == nil && !slices.ContainsFunc(n.Taints, func(t kube.Taint) bool {
		return !s.ToleratesAllTaints && t.Effect != "PreferNoSchedule" && t.Key != controlPlaneRole &&
			!isTransientTaint(t)
	})
}

// wakeDaemonSets simulates the controller, which sees the removal of a taint only after a while.
func (k *Cluster) wakeDaemonSets(old, now *kube.Node) {
	for _, s := range k.workloads {
		if s.lacksDaemonPod(now) && !s.lacksDaemonPod(old) {
			k.scheduleAfter(k.scaleByPace(time.Second), func() { s.dirty, k.dirty = true, true })
		}
	}
}

// removePod removes a pod from the workload's list.
func (s *workload) removePod(it *item) {
	if i := slices.Index(s.pods, it); i >= 0 {
		s.pods = slices.Delete(s.pods, i, i+1)
	}
	if node := it.rec.Pod.Node; s.byNode[node] == it {
		delete(s.byNode, node)
	}
}

// createMissingPods creates the missing pods.
func (s *workload) createMissingPods() {
	switch s.Kind {
	case daemonSet:
		for _, n := range s.k.nodes.items {
			if s.lacksDaemonPod(n.rec.Node) {
				s.byNode[n.name] = s.createPod(s.Name+"-"+s.k.nextPodSuffix(), n.name)
			}
		}
	case staticPods:
		for _, n := range s.k.nodes.items {
			if m := s.k.machines[n.name]; s.byNode[n.name] == nil && m != nil &&
				m.Node.Role == lifecycle.Master && m.kubelet {
				s.byNode[n.name] = s.createPod(s.Name+"-"+n.name, n.name)
			}
		}
	case statefulSet: // a name is reused only after the old pod is gone, so there are never duplicates
		if len(s.pods) >= s.Replicas {
			return
		}
		for i := range s.Replicas {
			if name := fmt.Sprintf("%s-%d", s.Name, i); s.k.pods.findItem(s.Namespace, name) == nil {
				s.createPod(name, s.nextPresetNode())
			}
		}
	default: // a pod that is being deleted is replaced at once
		alive := 0
		for _, it := range s.pods {
			if p := it.rec.Pod; p.Deleting.IsZero() && !p.IsFinished() {
				alive++
			}
		}
		for ; alive < s.Replicas; alive++ {
			s.createPod(s.owner.Name+"-"+s.k.nextPodSuffix(), s.nextPresetNode())
		}
	}
}

// nextPresetNode returns NodeName, or the next node in On, or "".
func (s *workload) nextPresetNode() string {
	if s.NodeName != "" {
		return s.NodeName
	}
	if s.placed >= len(s.On) {
		return ""
	}
	s.placed++
	return s.On[s.placed-1]
}

func (s *workload) createPod(name, node string) *item {
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: s.Namespace, Name: name, Labels: s.Labels, Annotations: s.Annotations,
			Owners: []kube.Owner{s.owner},
		},
		Node: node, Phase: kube.Pending, EmptyDirs: s.EmptyDirs, Containers: s.Containers, GracePeriod: s.Grace,
		HostPaths: s.HostPaths, ToleratesCordon: s.ToleratesCordon || s.NodeName != "" || s.Kind == daemonSet,
		Conditions: []kube.Condition{
			{
				Type: "Ready", Status: "False", Reason: "ContainersNotReady", Message: "containers are not ready",
				Since: s.k.now(),
			},
		},
	}
	switch s.Kind {
	case statefulSet:
		p.Labels = maps.Clone(s.Labels)
		p.Labels["statefulset.kubernetes.io/pod-name"] = name
	case staticPods:
		n := s.k.nodes.findItem("", node).rec.Node
		p.Containers = s.k.machines[node].staticContainers(s.Name)
		p.Owners = []kube.Owner{{APIVersion: "v1", Kind: "Node", Name: node, UID: n.UID, Controller: true}}
		p.Annotations = map[string]string{
			"kubernetes.io/config.mirror": s.k.nextPodSuffix(), "kubernetes.io/config.source": "file",
		}
	}
	return s.k.addPod(p, s, s.StopTime)
}

// nextPodSuffix returns a unique suffix for a pod's name.
func (k *Cluster) nextPodSuffix() string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	k.suffixes++
	h := uint64(k.suffixes) * 0x9e3779b97f4a7c15
	b := make([]byte, 5)
	for i := range b {
		b[i] = letters[h>>32%uint64(len(letters))]
		h = h*6364136223846793005 + 1442695040888963407
	}
	return string(b)
}
