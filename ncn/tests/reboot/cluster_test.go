package reboot_test

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// plainCluster is a cluster without Cray services, whose nodes come from Kubernetes.
type plainCluster struct {
	*fakes.Cluster
	t    *testing.T
	k8s  memkube.Admin
	site *ncn.Site
	jobs *job.Service
}

// newPlainCluster must be called in a synctest bubble.
func newPlainCluster(t *testing.T, layout fakes.Layout) plainCluster {
	cluster := fakes.NewCluster(t, layout)
	site := rig.PlainSite(cluster)
	site.Inventory = kube.Inventory{API: cluster.Kube()}
	return plainCluster{Cluster: cluster, t: t, k8s: cluster.Kubernetes(), site: site, jobs: rig.NewJobService(site)}
}

// kubeadmWithWorkers returns a layout with three masters, and without BMCs.
func kubeadmWithWorkers(count int) fakes.Layout {
	return fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 3, Workers: count}
}

var threeWorkers = []string{"worker1", "worker2", "worker3"}

// workersUpTo returns the names of the first n workers, starting with ncn-w001.
func workersUpTo(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("ncn-w%03d", i+1))
	}
	return names
}

func (c plainCluster) isCordoned(node string) bool {
	n, _ := c.k8s.Node(node)
	return n.Unschedulable
}

// requestReboot marks a node as needing a reboot, as a package update does.
func (c plainCluster) requestReboot(node string) {
	require.NoError(c.t, c.Machine(node).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
}

// listRebooted returns the node of each reboot command, in order.
func (c plainCluster) listRebooted() (nodes []string) {
	for _, call := range c.Calls() {
		if call.Name == "ncn.reboot" {
			nodes = append(nodes, call.Host)
		}
	}
	return nodes
}

func (c plainCluster) lastJob() job.Status {
	all, err := c.jobs.List(c.t.Context(), job.Filter{Limit: 1})
	require.NoError(c.t, err)
	return all[0]
}

func (c plainCluster) continueJob(id string) error {
	require.NoError(c.t, c.jobs.Continue(c.t.Context(), id))
	return c.jobs.Execute(c.t.Context(), id)
}

// newTimer marks the nodes as needing a reboot, and returns a timer for them that tolerates one
// unavailable node.
func (c plainCluster) newTimer(nodes ...string) ncn.Timer {
	for _, node := range nodes {
		c.requestReboot(node)
	}
	policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}
	return ncn.Timer{Site: c.site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy}}
}

// runNight makes three hourly calls like the shipped timer, and waits for the next night. It
// returns the error of the last call.
func (c plainCluster) runNight(timer ncn.Timer) (err error) {
	began := time.Now()
	for hour := range time.Duration(3) {
		time.Sleep(time.Until(began.Add(hour * time.Hour)))
		_, err = timer.Run(c.t.Context())
		c.t.Log(err)
	}
	time.Sleep(time.Until(began.Add(24 * time.Hour)))
	return err
}

// afterStep calls do whenever a run has finished the step.
func (c plainCluster) afterStep(step string, do func(node string)) {
	c.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			do(e.Node)
		}
	}
}

// after calls f once, unless the test ends first.
func (c plainCluster) after(delay time.Duration, f func()) {
	timer := time.AfterFunc(delay, f)
	c.t.Cleanup(func() { timer.Stop() })
}

// every calls f repeatedly, until the test ends.
func (c plainCluster) every(interval time.Duration, f func()) {
	go func() {
		for {
			select {
			case <-c.t.Context().Done():
				return
			case <-time.After(interval):
				f()
			}
		}
	}()
}

// addAgent adds the DaemonSet network/agent.
func (c plainCluster) addAgent() {
	c.k8s.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "network", Name: "agent"})
}

func (c plainCluster) podsIn(namespace string) []kube.Pod {
	return slices.DeleteFunc(c.k8s.Pods(), func(p kube.Pod) bool { return p.Namespace != namespace })
}

// listPods returns the pods whose names start with prefix.
func (c plainCluster) listPods(prefix string) []kube.Pod {
	return slices.DeleteFunc(c.k8s.Pods(), func(p kube.Pod) bool { return !strings.HasPrefix(p.Name, prefix) })
}

// countServing counts the pods of listPods that are ready and not terminating.
func (c plainCluster) countServing(prefix string) (count int) {
	for _, p := range c.listPods(prefix) {
		if isReady, _ := p.Ready(); isReady && p.Deleting.IsZero() {
			count++
		}
	}
	return count
}

// countEvictions counts the evictions of the pods whose NAMESPACE/NAME starts with prefix.
func (c plainCluster) countEvictions(prefix string) int {
	return len(slices.DeleteFunc(c.Calls(), func(call fakes.Call) bool {
		return call.Op != fakes.KubeEvict || !strings.HasPrefix(call.Name, prefix)
	}))
}

// setReady sets the Ready condition of a namespace's pods on a node; "" means on all nodes.
func (c plainCluster) setReady(namespace, node, status string) {
	for _, p := range c.podsIn(namespace) {
		if node == "" || p.Node == node {
			c.k8s.ChangePod(p.Ref(), func(p *kube.Pod) {
				p.Conditions = []kube.Condition{{Type: "Ready", Status: status}}
			})
		}
	}
}

// setCrashLoop makes a namespace's pods on a node crash whenever they have run for lifetime. Zero
// repairs them.
func (c plainCluster) setCrashLoop(namespace, node string, lifetime time.Duration) {
	for _, p := range c.podsIn(namespace) {
		if p.Node == node {
			c.k8s.SetCrashLoop(p.Ref(), lifetime)
		}
	}
}

// breakReplacements lets each new pod of a namespace crash at once, as after its Secret was
// deleted. The result repairs them.
func (c plainCluster) breakReplacements(namespace string) (repair func()) {
	var isRepaired atomic.Bool
	original := c.podsIn(namespace)
	breakPods := func(status string) {
		for _, p := range c.podsIn(namespace) {
			isOriginal := slices.ContainsFunc(original, func(o kube.Pod) bool { return o.UID == p.UID })
			if !isOriginal && p.Phase == kube.Running && p.Conditions[0].Status != status {
				c.k8s.ChangePod(p.Ref(), func(p *kube.Pod) { p.Conditions[0].Status = status })
			}
		}
	}

	c.OnCall(func(fakes.Call) error {
		if !isRepaired.Load() {
			breakPods("False")
		}
		return nil
	}, nil)
	return func() {
		isRepaired.Store(true)
		breakPods("True")
	}
}

// handleCondition simulates the script of a condition. A nil result means that the condition holds.
func (c plainCluster) handleCondition(name string, result func() error) {
	c.HandleCommand("condition."+name, func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
		return result()
	})
}
