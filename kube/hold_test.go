package kube_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// newBlockedNode has a web pod, and a database pod whose budget never allows a disruption.
func newBlockedNode() *stubAPI {
	c := newStubAPI().addPods(newWebPods(1)...).addPods(newTestPod("shop/db-0", "StatefulSet/db"))
	c.budgets = []kube.PodDisruptionBudget{newTestBudget("db", "db", 0, 3, 3, 3)}
	return c
}

func ownBudget(c *stubAPI)     { c.budgets[0].Owners = []kube.Owner{{Kind: "CephCluster"}} }
func exhaustBudget(c *stubAPI) { c.budgets[0] = newTestBudget("db", "db", 0, 2, 2, 3) }

func (a *stubAPI) changeAfter(d time.Duration, f func()) { time.AfterFunc(d, func() { a.withLock(f) }) }

func (a *stubAPI) liftBudgetsAtEvictionOf(name string) {
	a.onEvict = func(p *kube.Pod) bool {
		if p.Name == name {
			a.budgets = nil
		}
		return false
	}
}

func TestHeldDrainLeavesAllPods(t *testing.T) {
	unreadable := func(c *stubAPI) {
		c.before = func(verb, _ string) error {
			if verb == "budgets" {
				return lifecycle.Unavailable
			}
			return nil
		}
	}
	for name, row := range map[string]struct {
		change       func(*stubAPI)
		limit, takes time.Duration
		want         lifecycle.Kind
		reason       string
	}{
		"never allows":  {func(*stubAPI) {}, time.Hour, 2 * time.Minute, lifecycle.Precondition, "Budget shop/db"},
		"a short limit": {func(*stubAPI) {}, time.Minute, time.Minute, lifecycle.Precondition, "Budget shop/db"},
		"owned":         {ownBudget, time.Hour, time.Hour, lifecycle.Timeout, "Budget shop/db"},
		"exhausted":     {exhaustBudget, time.Hour, time.Hour, lifecycle.Timeout, "Budget shop/db"},
		"unreadable":    {unreadable, time.Hour, time.Hour, lifecycle.Timeout, "cannot read"},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c, began := newBlockedNode(), time.Now()
				row.change(c)
				isNamed := false
				err := kube.Drain(t.Context(), c, here, kube.HoldWhileBlocked(), kube.WithTimeout(row.limit),
					kube.WithProgress(func(p kube.Progress) {
						isEarly := time.Since(began) < 5*time.Second
						isNamed = isNamed || isEarly && strings.Contains(p.String(), row.reason)
					}))
				require.Contains(t, assertStuckError(t, err, row.want).Blockers[0].Reason, row.reason)
				require.True(t, isNamed)
				require.Equal(t, row.takes, time.Since(began))
				require.Len(t, c.remainingPodNames(), 2)
				assertCordoned(t, c, false)
			})
		})
	}
}

func TestHeldDrainEmptiesAHealthyNode(t *testing.T) {
	for name, change := range map[string]func(*stubAPI){
		"Longhorn waits for the other pods": func(c *stubAPI) {
			c.pods["shop/db-0"].Owners[0].APIVersion = "longhorn.io/v1beta2"
			c.liftBudgetsAtEvictionOf("web-000")
		},
		"Strimzi waits for an eviction": func(c *stubAPI) {
			ownBudget(c)
			c.liftBudgetsAtEvictionOf("db-0")
		},
		"Rook waits for Ceph": func(c *stubAPI) {
			ownBudget(c)
			c.changeAfter(10*time.Minute, func() { c.budgets = nil })
		},
		"Zalando moves a leader slowly": func(c *stubAPI) {
			c.pods["shop/db-0"].Labels["spilo-role"] = "master"
			c.budgets[0].Selector.MatchLabels["spilo-role"] = "master"
			c.changeAfter(5*time.Minute, func() { c.removePod(c.pods["shop/db-0"]) })
		},
		"an unknown operator reacts to the cordon": func(c *stubAPI) {
			c.changeAfter(time.Minute, func() { c.budgets = nil })
		},
		"a replica recovers on another node": func(c *stubAPI) {
			exhaustBudget(c)
			c.addPods(newTestPod("shop/db-1", "StatefulSet/db", func(p *kube.Pod) { p.Conditions = nil }))
			c.liftBudgetsAtEvictionOf("db-1")
		},
		"parallel drains use each disruption first": func(c *stubAPI) {
			exhaustBudget(c)
			c.changeAfter(time.Minute, func() { c.budgets[0].Version = "2" })
			c.liftBudgetsAtEvictionOf("web-000")
		},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newBlockedNode()
				change(c)
				require.NoError(t, kube.Drain(t.Context(), c, here, kube.HoldWhileBlocked()))
				require.Empty(t, c.remainingPodNames())
			})
		})
	}
}

func TestDeleteRuleHoldsNothing(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		rule := withNamespaceRules(map[string]kube.Rule{"shop": {Action: kube.Delete, Reason: "agreed"}})
		require.NoError(t, kube.Drain(t.Context(), newBlockedNode(), here, kube.HoldWhileBlocked(), rule))
	})
}

func TestHeldDrainGivesUpOnANewRefusedPod(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c, began := newBlockedNode(), time.Now()
		exhaustBudget(c)
		time.AfterFunc(time.Second, func() { c.addPods(newTestPod("shop/debugger", "")) })
		err := kube.Drain(t.Context(), c, here, kube.HoldWhileBlocked())
		require.Equal(t, "debugger", assertStuckError(t, err, lifecycle.Precondition).Blockers[0].Pod.Name)
		require.Equal(t, 122*time.Second, time.Since(began))
	})
}
