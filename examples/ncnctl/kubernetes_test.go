package main

import (
	"context"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// onPlainCluster has a site without Cray services, and with an action p. The clock starts at 00:00
// UTC on a Saturday.
func onPlainCluster(t *testing.T, l fakes.Layout, test func(operator)) {
	inBubble(t, func(t *testing.T) {
		w := fakes.NewCluster(t, l)
		test(operator{w, t, &ncn.Site{
			Inventory: kube.Inventory{API: w.Kube()}, Exec: w.Exec(), Kube: w.Kube(), Journal: w.Journal(),
			Actions: []ncn.Action{{
				Name: "p", Phase: ncn.Drained, Applies: ncn.OnRequest,
				Do: ncn.Func(func(context.Context, ncn.Task) error { return nil }),
			}},
		}})
	})
}

func (o operator) requestReboots(nodes ...string) {
	for _, node := range nodes {
		require.NoError(o.t, o.Machine(node).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
	}
}

func (o operator) listRebooted() (nodes []string) {
	for _, call := range o.Calls() {
		if call.Name == "ncn.reboot" {
			nodes = append(nodes, call.Host)
		}
	}
	return nodes
}

func (o operator) listJobs() []job.Status {
	all, err := job.New(o.Journal()).List(o.t.Context(), job.Filter{})
	require.NoError(o.t, err)
	return all
}

// expectNoChange is expect for a command that must not change the cluster, or make a job.
func (o operator) expectNoChange(want int, command string) (out, said string) {
	o.t.Helper()
	changes, jobs := len(o.Calls()), len(o.listJobs())
	out, said = o.expect(want, command)
	require.Len(o.t, o.Calls(), changes, command)
	require.Len(o.t, o.listJobs(), jobs, command)
	return out, said
}

func (o operator) addWebPods(replicas int, budget kube.PodDisruptionBudget) {
	o.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "default", Name: "web", Replicas: replicas, On: []string{"ncn-w001"},
	})
	budget.Name, budget.Selector = "web", &kube.Selector{MatchLabels: map[string]string{"app": "web"}}
	o.Kubernetes().AddBudget(budget)
}

func TestMaintainHasTheFlagsOfReboot(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.expect(exitOK, "maintain --all --action p --window 01:00-05:00 --canary 1 --soak 5m --drain-skip x "+
			"--max-concurrent 2 --max-per-zone 1 --confirm lab:4")
		require.Equal(o.t, 1, o.listJobs()[0].Hosts[0].Started.UTC().Hour())
	})
}

func TestPodWithoutAControllerIsEvictedWithinBudgets(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "lone"}, Node: "ncn-w001"})
		const maintain = "maintain ncn-w001 --action p --confirm ncn-w001 "
		_, said := o.expectNoChange(exitRefused, maintain)
		require.Contains(o.t, said, "namespace default")
		advice := regexp.MustCompile(`--drain-\S+`).FindString(said) + " default"
		o.expectNoChange(exitRefused, maintain+"--drain-delete default=x")

		o.addWebPods(1, kube.PodDisruptionBudget{MaxUnavailable: "0"})
		before := o.Kubernetes().Pods()
		web := before[slices.IndexFunc(before, func(p kube.Pod) bool { return p.Labels["app"] == "web" })]
		_, said = o.expect(exitFailed, maintain+advice)
		require.NotContains(o.t, said, "--drain-delete")
		has := func(name string) bool {
			return slices.ContainsFunc(o.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Name == name })
		}
		require.False(o.t, has("lone"))
		require.True(o.t, has(web.Name))
	})
}

func TestMaintainIsRefusedBeforeAnyChange(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 2, Workers: 1}, func(o operator) {
		_, said := o.expectNoChange(exitRefused, "maintain --all --role master --action p --confirm lab:2")
		require.Contains(o.t, said, "datastore: external")

		out, said := o.expect(exitDeferred, "maintain --all --action p --confirm lab:3")
		require.Contains(o.t, out, "2 deferred, 1 done")
		require.Contains(o.t, said, "datastore: external")
		for _, call := range o.Calls() {
			require.NotContains(o.t, call.By.Target, "ncn-m")
		}
	})
}

func TestDryRunFailsIfNoNodeCouldStart(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 3, Workers: 3}, func(o operator) {
		o.Kubernetes().Cordon("ncn-w003", "ops")
		const maintain = "maintain --all --role master --action p "
		out, said := o.expect(exitRefused, maintain+"--dry-run")
		require.NotContains(o.t, out, "No blockers")
		require.Contains(o.t, said, "--max-unavailable")
		o.expect(exitOK, maintain+"--dry-run --max-unavailable 2")
		o.expect(exitOK, maintain+"--confirm lab:3 --max-unavailable 2")
	})
}

func TestOnlyNodeIsOfferedARebootWithoutADrain(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Workers: 1}, func(o operator) {
		o.addWebPods(2, kube.PodDisruptionBudget{MinAvailable: "1"})
		out, _ := o.expectNoChange(exitRefused, "reboot ncn-w001 --dry-run")
		require.Contains(o.t, out, "no other node can run the evicted pods")
		_, said := o.expectNoChange(exitRefused, "reboot ncn-w001 --confirm ncn-w001")
		o.expectNoChange(exitRefused, "reboot ncn-w001 --confirm ncn-w001 --no-drain --drain-skip x")
		next := parseFailure(o.t, said).next[0]
		_, said = o.expectNoChange(exitRefused,
			"reboot --drain-keep-empty-dir ncn-w001 --drain-grace-period 5 --drain-skip=x --confirm ncn-w001")
		require.Equal(o.t, next, parseFailure(o.t, said).next[0])
		o.expectNoChange(exitRefused, next)
		o.requireCode(exitOK, next)
		require.Equal(o.t, []string{"ncn-w001"}, o.listRebooted())
	})
}

func TestUpgradeWithoutCSMNamesMaintain(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 1}, func(o operator) {
		_, said := o.expectNoChange(exitRefused, "upgrade --all --dry-run")
		require.Regexp(o.t, `installer.*maintain`, said)
		require.Equal(o.t, "maintain --help", parseFailure(o.t, said).nextText())
	})
}

func TestPreviewCountsOnlyNodesThatNeedTheReboot(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.requestReboots("ncn-w001", "ncn-w002")
		out, _ := o.expectNoChange(exitOK, "reboot --all --if reboot-required --dry-run")
		require.Contains(o.t, out, "reboot 2 nodes")
	})
}

func TestSelectorSelectsNodes(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.Kubernetes().ChangeNode("ncn-w002", func(n *kube.Node) { n.Labels["pool"] = "gpu" })
		o.expectNoChange(exitRefused, "reboot --selector= --confirm lab:4")
		o.expectNoChange(exitRefused, "reboot --all --if= --confirm lab:4")
		o.expectNoChange(exitUsage, "reboot --all -l pool=gpu --confirm lab:4")
		o.expect(exitOK, "reboot -l pool=gpu --confirm ncn-w002")
		require.Equal(o.t, []string{"ncn-w002"}, o.listRebooted())
	})
}
