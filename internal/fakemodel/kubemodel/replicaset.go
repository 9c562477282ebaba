package kubemodel

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// replicatedSpecJSON returns the spec of a Deployment or its ReplicaSet, with the defaults of
// SetDefaults_Deployment in Kubernetes, pkg/apis/apps/v1.
func (w *workload) replicatedSpecJSON(kind string) json.RawMessage {
	type object = map[string]any

	var containers []object
	for _, c := range w.Containers {
		container := object{"name": c.Name, "image": c.Image}
		if w.ReadinessProbe {
			container["readinessProbe"] = object{"tcpSocket": object{"port": 8080}}
		}
		containers = append(containers, container)
	}

	labels := maps.Clone(w.Labels)
	if kind == deployment {
		delete(labels, "pod-template-hash")
	}
	spec := object{
		"replicas": w.Replicas, "minReadySeconds": int(w.MinReady / time.Second),
		"selector": object{"matchLabels": labels},
		"template": object{"metadata": object{"labels": labels}, "spec": object{"containers": containers}},
	}
	if kind == deployment {
		spec["strategy"] = w.strategyJSON()
	}
	data, _ := json.Marshal(spec)
	return data
}

func (w *workload) strategyJSON() json.RawMessage {
	if w.Recreate {
		return json.RawMessage(`{"type":"Recreate"}`)
	}
	surge := cmp.Or(w.MaxSurge, "25%")
	if !json.Valid([]byte(surge)) { // a percentage is a string
		surge = fmt.Sprintf("%q", surge)
	}
	return fmt.Appendf(nil, `{"type":"RollingUpdate","rollingUpdate":{"maxSurge":%s,"maxUnavailable":"25%%"}}`, surge)
}

// ScaleDeployment implements [memkube.Admin].
func (a Admin) ScaleDeployment(namespace, name string, replicas int) {
	a.withLockedCluster(func(c *Cluster) {
		for _, w := range c.workloads {
			if w.deployment != nil && w.Namespace == namespace && w.Name == name {
				w.Replicas = max(replicas, 0)
				c.setObjectField(w.deployment, "spec", w.replicatedSpecJSON(deployment))
				c.setObjectField(w.replicaSet, "spec", w.replicatedSpecJSON("ReplicaSet"))
				w.dirty, c.dirty = true, true
			}
		}
	})
}

// setObjectField changes an object, unless a test has removed it.
func (c *Cluster) setObjectField(it *item, field string, value json.RawMessage) {
	if !c.isStored(it) || bytes.Equal(it.rec.body[field], value) {
		return
	}
	c.updateObject(it, func(r *record) {
		r.body = maps.Clone(r.body)
		r.body[field] = value
	})
}

// syncReplicaSet simulates the ReplicaSet controller (Kubernetes, pkg/controller/replicaset,
// manageReplicas). It replaces a pod as soon as that is being deleted, or has another controller
// (ClaimPods in pkg/controller/controller_ref_manager.go). Unlike the real controller, it needs no
// back-off after a failure.
func (w *workload) syncReplicaSet() {
	pods := w.listControlledPods()
	for len(pods) < w.Replicas && !w.isQuotaUsedUp() {
		pods = append(pods, w.createPod(w.owner.Name+"-"+w.cluster.nextPodSuffix(), w.nextPresetNode()))
	}

	// The order is a part of ActivePodsWithRanks in pkg/controller/controller_utils.go: of equally
	// advanced pods, the oldest is kept.
	if len(pods) > w.Replicas {
		slices.SortStableFunc(pods, func(a, b *item) int { return startupStage(b.rec.Pod) - startupStage(a.rec.Pod) })
		for _, it := range pods[w.Replicas:] {
			w.cluster.deletePod(it, it.rec.Pod.GracePeriod)
		}
		pods = pods[:w.Replicas]
	}
	w.updateReplicaSetStatus(pods)
}

// listControlledPods returns the ReplicaSet's active pods, oldest first. They include orphans,
// which the real controller adopts.
func (w *workload) listControlledPods() (pods []*item) {
	for _, it := range w.pods {
		owner := it.rec.Pod.ControlledBy()
		isControlled := owner == nil || owner.UID == w.owner.UID
		if isControlled && isActivePod(it.rec.Pod) {
			pods = append(pods, it)
		}
	}
	return pods
}

func isActivePod(p *kube.Pod) bool { return p.Deleting.IsZero() && !p.IsFinished() }

// startupStage grows as a pod is scheduled, starts running and becomes ready.
func startupStage(p *kube.Pod) int {
	return slices.Index([]bool{p.Node == "", p.Phase == kube.Pending, !hasReadyCondition(p.Conditions), true}, true)
}

// isQuotaUsedUp counts terminating pods too (QuotaV1Pod in pkg/quota/v1/evaluator/core/pods.go).
func (w *workload) isQuotaUsedUp() bool {
	if w.Quota == 0 {
		return false
	}
	unfinished := slices.DeleteFunc(slices.Clone(w.pods), func(it *item) bool { return it.rec.Pod.IsFinished() })
	return len(unfinished) >= w.Quota
}

// updateReplicaSetStatus follows calculateStatus in pkg/controller/replicaset.
func (w *workload) updateReplicaSetStatus(pods []*item) {
	ready := 0
	for _, it := range pods {
		if hasReadyCondition(it.rec.Pod.Conditions) {
			ready++
		}
	}

	conditions := ""
	if len(pods) < w.Replicas {
		conditions = fmt.Sprintf(`,"conditions":[{"type":"ReplicaFailure","status":"True","reason":"FailedCreate",`+
			`"message":"exceeded quota: %s, requested: pods=1, used: pods=%d, limited: pods=%[2]d"}]`, w.Name, w.Quota)
	}
	status := fmt.Appendf(nil, `{"replicas":%d,"readyReplicas":%d%s}`, len(pods), ready, conditions)
	w.cluster.setObjectField(w.replicaSet, "status", status)
}
