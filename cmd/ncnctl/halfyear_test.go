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

// churn is an everyday problem that affects a random worker. The rates are estimates.
type churn struct {
	name         string
	every, lasts int  // days; every is an average
	isDisruption bool // the node counts as unavailable
	begin        func(o operator, node, id string) (end func())
}

var ordinaryChurn = []churn{
	{name: "crash loop", every: 7, lasts: 3, begin: func(o operator, node, id string) func() {
		pod := o.addOwnedPod(node, id)
		o.Kubernetes().ChangePod(pod, func(p *kube.Pod) {
			p.Conditions = []kube.Condition{{Type: "Ready", Status: "False"}}
		})
		return func() { o.Kubernetes().RemovePod(pod) }
	}},
	{name: "pod without a controller", every: 30, lasts: 2, begin: func(o operator, node, id string) func() {
		pod := o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: id}, Node: node})
		return func() { o.Kubernetes().RemovePod(pod.Ref()) }
	}},
	{name: "cordoned", every: 30, lasts: 2, isDisruption: true, begin: func(o operator, node, _ string) func() {
		o.Kubernetes().Cordon(node, "ops")
		return func() { o.Kubernetes().Uncordon(node) }
	}},
	{name: "blocking budget", every: 45, lasts: 4, begin: func(o operator, node, id string) func() {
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
	{name: "removed", every: 60, lasts: 7, begin: func(o operator, node, _ string) func() {
		o.Machine(node).PowerOff()
		o.Kubernetes().RemoveNode(node)
		return func() { o.pressPowerButton(node) }
	}},
	{name: "dead", every: 90, lasts: 5, isDisruption: true, begin: func(o operator, node, _ string) func() {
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
	time.Sleep(30 * time.Minute) // let the node boot

	known, _ := o.Kubernetes().Node(node)
	isReady, _ := known.Ready()
	require.True(o.t, isReady, node)
}

type activeChurn struct {
	churn
	until int // day
	end   func()
}

const churnWorkers = 9

// churningCluster has at most one problem on each node.
type churningCluster struct {
	operator
	random   *rand.Rand
	problems map[string]activeChurn
}

// updateProblems ends the problems that are due to end, and randomly starts new ones.
func (c churningCluster) updateProblems(day int) {
	for _, node := range slices.Sorted(maps.Keys(c.problems)) {
		if active := c.problems[node]; active.until == day {
			active.end()
			delete(c.problems, node)
		}
	}

	for i, kind := range ordinaryChurn {
		if c.random.IntN(kind.every) > 0 {
			continue
		}
		for _, n := range c.random.Perm(churnWorkers) {
			if node := fmt.Sprintf("ncn-w%03d", n+1); c.problems[node].end == nil {
				end := kind.begin(c.operator, node, fmt.Sprintf("churn-%d-%d", day, i))
				c.problems[node] = activeChurn{kind, day + kind.lasts, end}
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

// explainDelay returns "" if all nodes without a problem are up to date. It fails the test unless a
// delay has a valid reason: two nodes are unavailable, or a database has lost a member.
func (c churningCluster) explainDelay() string {
	var late, unavailable []string
	for _, m := range c.Machines() {
		problem, hasProblem := c.problems[m.Name()]
		if _, err := m.Stat("/run/reboot-required"); err == nil && !hasProblem {
			late = append(late, m.Name())
		}
		if problem.isDisruption {
			unavailable = append(unavailable, m.Name()+" is "+problem.name)
		}
	}
	if len(late) == 0 {
		return ""
	}

	require.NotEmpty(c.t, unavailable, "%v are late", late)
	if len(unavailable) == 1 {
		for _, node := range late {
			require.True(c.t, c.hasDegradedDatabase(node), "%s is late: %v", node, ncn.WaitingNodes(c.listJobs()[0]))
		}
		return fmt.Sprintf("%v wait, because %s, and shares a database with them", late, unavailable[0])
	}
	return fmt.Sprintf("%d nodes wait, because %q", len(late), unavailable)
}

func (c churningCluster) hasDegradedDatabase(node string) bool {
	isOnNode, isDegraded := map[string]bool{}, map[string]bool{}
	for _, p := range c.Kubernetes().Pods() {
		if set := p.ControlledBy(); set != nil && set.Kind == "StatefulSet" {
			isOnNode[set.Name] = isOnNode[set.Name] || p.Node == node
			isDegraded[set.Name] = isDegraded[set.Name] || c.problems[p.Node].name == "dead"
			if isOnNode[set.Name] && isDegraded[set.Name] {
				return true
			}
		}
	}
	return false
}

// passHalfYear returns an explanation for each update that has needed more than one night.
func (c churningCluster) passHalfYear() (updates int, delays []string) {
	args, startTimes := readShippedUnit(c.t)
	began := time.Now()
	for day := range 182 {
		midnight := began.Add(time.Duration(day+1) * 24 * time.Hour)
		time.Sleep(time.Until(midnight.Add(-12 * time.Hour))) // noon
		c.updateProblems(day)
		hasUpdate := day%14 == 7
		if hasUpdate {
			c.installUpdate()
			updates++
		}

		for _, at := range startTimes {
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
		onPlainCluster(t, fakes.Layout{Masters: 3, Workers: churnWorkers}, func(o operator) {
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
	require.GreaterOrEqual(t, total-heldUp, 60, "of %d updates", total)
}
