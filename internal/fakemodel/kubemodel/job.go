package kubemodel

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// batchJob simulates the controller of one Job (Kubernetes 1.34, pkg/controller/job, syncJob),
// without its delay between attempts.
type batchJob struct {
	memkube.Job
	cluster *Cluster
	limit   int
	object  *item
	active  []*item
	status  memkube.JobStatus
}

// AddJob implements [memkube.JobAdmin].
func (a Admin) AddJob(spec memkube.Job) {
	a.withLockedCluster(func(c *Cluster) {
		spec.Namespace = cmp.Or(spec.Namespace, "default")
		j := &batchJob{Job: spec, cluster: c, limit: *cmp.Or(spec.BackoffLimit, new(6))}
		j.object = c.addObject(c.findTable("batch", "jobs"), kube.Meta{Namespace: j.Namespace, Name: j.Name}, j.body())
		c.runWithoutDelays(func() {
			for _, node := range j.On {
				j.createPod(node)
			}
		})
		c.jobs = append(c.jobs, j)
	})
}

// JobStatus implements [memkube.JobAdmin].
func (a Admin) JobStatus(namespace, name string) (status memkube.JobStatus) {
	a.withLockedCluster(func(c *Cluster) {
		for _, j := range c.jobs {
			if j.Namespace == namespace && j.Name == name {
				status = j.status
			}
		}
	})
	return status
}

func (j *batchJob) body() map[string]json.RawMessage {
	policy, conditions := "", ""
	if j.IgnoresDisruptions {
		policy = `,"podFailurePolicy":{"rules":[{"action":"Ignore",` +
			`"onPodConditions":[{"type":"DisruptionTarget","status":"True"}]}]}`
	}
	if j.status.HasFailed {
		conditions = `,"conditions":[{"type":"Failed","status":"True","reason":"BackoffLimitExceeded"}]`
	}
	return map[string]json.RawMessage{
		"spec": fmt.Appendf(nil, `{"parallelism":%d,"completions":%[1]d,"backoffLimit":%d%s}`,
			len(j.On), j.limit, policy),
		"status": fmt.Appendf(nil, `{"active":%d,"succeeded":%d,"failed":%d%s}`,
			j.status.Active, j.status.Succeeded, j.status.Failed, conditions),
	}
}

func (j *batchJob) createPod(node string) {
	c := j.cluster
	owner := kube.Owner{
		APIVersion: "batch/v1",
		Kind:       "Job",
		Name:       j.Name,
		UID:        j.object.rec.Object.UID,
		Controller: true,
	}
	pod := kube.Pod{Node: node, Phase: kube.Pending, Meta: kube.Meta{
		Namespace: j.Namespace, Name: j.Name + "-" + c.nextPodSuffix(), Owners: []kube.Owner{owner},
		Labels: map[string]string{"batch.kubernetes.io/job-name": j.Name}, Annotations: j.Annotations,
	}}
	it := c.addPod(withPodDefaults(pod, c.now()), nil, 0)
	j.active = append(j.active, it)

	if j.Takes == 0 {
		return
	}
	c.scheduleAfter(c.scaleByPace(j.Takes), func() {
		if c.isStored(it) && it.rec.Pod.Deleting.IsZero() && c.podHasRunningKubelet(it) {
			c.markPodNotReady(it, "PodCompleted", "")
			c.updatePod(it, func(p *kube.Pod) { p.Phase = kube.Succeeded })
		}
	})
}

// sync counts the pods that have ended, and then replaces them or fails the Job.
func (j *batchJob) sync() {
	before := j.status
	j.active = slices.DeleteFunc(j.active, j.countIfEnded)

	if j.status.HasFailed = j.status.Failed > j.limit; j.status.HasFailed {
		for _, it := range j.active {
			j.cluster.deletePod(it, it.rec.Pod.GracePeriod)
		}
		j.active = nil
	}
	for !j.status.HasFailed && len(j.active)+j.status.Succeeded < len(j.On) {
		j.createPod("")
	}

	j.status.Active = len(j.active)
	if j.status != before && j.cluster.isStored(j.object) {
		j.cluster.updateObject(j.object, func(r *record) { r.body = j.body() })
	}
}

// countIfEnded adds a pod that is no longer active to the status, and reports whether it is one.
func (j *batchJob) countIfEnded(it *item) bool {
	p := it.rec.Pod
	isEvicted := slices.ContainsFunc(p.Conditions, func(c kube.Condition) bool { return c.Type == "DisruptionTarget" })
	switch {
	case p.Phase == kube.Succeeded:
		j.status.Succeeded++
	case j.cluster.isStored(it) && p.Deleting.IsZero() && p.Phase != kube.Failed:
		return false
	case !isEvicted || !j.IgnoresDisruptions:
		j.status.Failed++
	}
	return true
}
