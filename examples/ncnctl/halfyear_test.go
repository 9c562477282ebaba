package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// churn is a trouble that hits a random worker. The rates are assumed, and not measured.
type churn struct {
	name         string
	every, lasts int  // days; every is an average
	isDisruption bool // the node counts as unavailable
	begin        func(o operator, node, id string) (end func())
}

var ordinaryChurn = []churn{
	{"crash loop", 7, 3, false, func(o operator, node, id string) func() {
		pod := o.addOwnedPod(node, id)
		o.Kubernetes().ChangePod(pod, func(p *kube.Pod) {
			p.Conditions = []kube.Condition{{Type: "Ready", Status: "False"}}
		})
		return func() { o.Kubernetes().RemovePod(pod) }
	}},
	{"pod without a controller", 30, 2, false, func(o operator, node, id string) func() {
		pod := o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: id}, Node: node})
		return func() { o.Kubernetes().RemovePod(pod.Ref()) }
	}},
	{"cordoned", 30, 2, true, func(o operator, node, _ string) func() {
		o.Kubernetes().Cordon(node, "ops")
		return func() { o.Kubernetes().Uncordon(node) }
	}},
	{"blocking budget", 45, 4, false, func(o operator, node, id string) func() {
		pod := o.addOwnedPod(node, id)
		o.Kubernetes().AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Name: id}, MinAvailable: "1",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": id}},
		})
		return func() {
			o.Kubernetes().RemoveBudget("default", id)
			o.Kubernetes().RemovePod(pod)
		}
	}},
	{"removed", 60, 7, false, func(o operator, node, _ string) func() {
		o.Machine(node).PowerOff()
		o.Kubernetes().RemoveNode(node)
		return func() { o.pressPowerButton(node) }
	}},
	{"dead", 90, 5, true, func(o operator, node, _ string) func() {
		o.Machine(node).PowerOff()
		return func() { o.pressPowerButton(node) }
	}},
}

func (o operator) addOwnedPod(node, id string) kube.PodRef {
	return o.Kubernetes().AddPod(kube.Pod{Node: node, Meta: kube.Meta{
		Name: id, Labels: map[string]string{"app": id},
		Owners: []kube.Owner{{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: id, Controller: true}},
	}}).Ref()
}

func (o operator) pressPowerButton(node string) {
	m := o.Machine(node)
	require.NoError(o.t, o.Power().Do(o.t.Context(), power.BMC{Name: m.XName(), Host: m.BMC()}, power.ActionOn))
	time.Sleep(30 * time.Minute)
	known, _ := o.Kubernetes().Node(node)
	isReady, _ := known.Ready()
	require.True(o.t, isReady, node)
}

type activeChurn struct {
	churn
	until int // day
	end   func()
}

// churningCluster has at most one trouble on each node.
type churningCluster struct {
	operator
	random   *rand.Rand
	troubles map[string]activeChurn
}

func (c churningCluster) changeTroubles(day int) {
	for _, node := range slices.Sorted(maps.Keys(c.troubles)) {
		if active := c.troubles[node]; active.until == day {
			active.end()
			delete(c.troubles, node)
		}
	}
	for i, kind := range ordinaryChurn {
		if c.random.IntN(kind.every) > 0 {
			continue
		}
		for _, n := range c.random.Perm(9) {
			if node := fmt.Sprintf("ncn-w%03d", n+1); c.troubles[node].end == nil {
				end := kind.begin(c.operator, node, fmt.Sprintf("churn-%d-%d", day, i))
				c.troubles[node] = activeChurn{kind, day + kind.lasts, end}
				break
			}
		}
	}
}

func (c churningCluster) installUpdate() {
	for _, m := range c.Machines() {
		if m.IsUp() {
			c.requestReboots(m.Name())
		}
	}
}

// explainDelay returns "" if every untroubled node is up to date. A delay has two excuses: two
// nodes are out, or a database has lost a member.
func (c churningCluster) explainDelay() string {
	var late, out []string
	for _, m := range c.Machines() {
		trouble, isTroubled := c.troubles[m.Name()]
		if _, err := m.Stat("/run/reboot-required"); err == nil && !isTroubled {
			late = append(late, m.Name())
		}
		if trouble.isDisruption {
			out = append(out, m.Name()+" is "+trouble.name)
		}
	}
	if len(late) == 0 {
		return ""
	}
	require.NotEmpty(c.t, out, "%v are late", late)
	if len(out) == 1 {
		for _, node := range late {
			require.True(c.t, c.hasDegradedDatabase(node), "%s is late: %v", node, ncn.WaitingNodes(c.listJobs()[0]))
		}
		return fmt.Sprintf("%v wait, because %s, and shares a database with them", late, out[0])
	}
	return fmt.Sprintf("%d nodes wait, because %q", len(late), out)
}

func (c churningCluster) hasDegradedDatabase(node string) bool {
	isOnNode, isDegraded := map[string]bool{}, map[string]bool{}
	for _, p := range c.Kubernetes().Pods() {
		if set := p.ControlledBy(); set != nil && set.Kind == "StatefulSet" {
			isOnNode[set.Name] = isOnNode[set.Name] || p.Node == node
			isDegraded[set.Name] = isDegraded[set.Name] || c.troubles[p.Node].name == "dead"
			if isOnNode[set.Name] && isDegraded[set.Name] {
				return true
			}
		}
	}
	return false
}

// passHalfYear returns an explanation for each update that has needed more than one night.
func (c churningCluster) passHalfYear() (updates int, delays []string) {
	args, calls := readShippedUnit(c.t)
	began := time.Now()
	for day := range 182 {
		midnight := began.Add(time.Duration(day+1) * 24 * time.Hour)
		time.Sleep(time.Until(midnight.Add(-12 * time.Hour)))
		c.changeTroubles(day)
		hasUpdate := day%14 == 7
		if hasUpdate {
			c.installUpdate()
			updates++
		}
		for _, at := range calls {
			time.Sleep(time.Until(midnight.Add(at)))
			code, _, _ := c.run(append(args, "--quiet")...)
			require.Contains(c.t, []int{exitOK, exitDeferred}, code, "day %d", day)
		}
		if why := c.explainDelay(); why != "" && hasUpdate {
			delays = append(delays, fmt.Sprintf("day %d: %s", day, why))
		}
	}
	return updates, delays
}

func TestHalfYearOfNightsNeedsNoOperator(t *testing.T) {
	level.SkipUnlessFull(t, "runs the timer 2,730 times")

	var total, heldUp int
	for seed := range uint64(5) {
		onPlainCluster(t, fakes.Layout{Masters: 3, Workers: 9}, func(o operator) {
			o.Kubernetes().AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "storage", Name: "csi"})
			o.addWebPods(6, kube.PodDisruptionBudget{MaxUnavailable: "1"})
			c := churningCluster{o, rand.New(rand.NewPCG(seed+1, 0)), map[string]activeChurn{}}
			updates, delays := c.passHalfYear()
			total += updates
			heldUp += len(delays)
			o.t.Logf("seed %d: %d reboots; held up: %v", seed+1, len(o.listRebooted()), delays)
		})
	}
	t.Logf("%d of %d updates have reached every untroubled node in the first night", total-heldUp, total)
	require.GreaterOrEqual(t, total-heldUp, 60)
}
