package main

import (
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
)

func TestMaintainHasTheFlagsOfReboot(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.expect(exitOK, "maintain --all --action p --window 01:00-05:00 --canary 1 --soak 5m --drain-skip x "+
			"--max-concurrent 2 --max-per-zone 1 --confirm lab:4")

		require.Equal(o.t, 1, o.listJobs()[0].Hosts[0].Started.UTC().Hour(), "the job waits for its window")
	})
}

func TestPodWithoutAControllerIsEvictedWithinBudgets(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "lone"}, Node: "ncn-w001"})
		const maintain = "maintain ncn-w001 --action p --confirm ncn-w001 "

		_, stderr := o.expectNoChange(exitRefused, maintain)
		require.Contains(o.t, stderr, "namespace default")
		advice := regexp.MustCompile(`--drain-\S+`).FindString(stderr) + " default"
		o.expectNoChange(exitRefused, maintain+"--drain-delete default=x")

		o.addWebPods(1, kube.PodDisruptionBudget{MaxUnavailable: "0"})
		before := o.Kubernetes().Pods()
		web := before[slices.IndexFunc(before, func(p kube.Pod) bool { return p.Labels["app"] == "web" })]

		_, stderr = o.expect(exitFailed, maintain+advice)

		require.NotContains(o.t, stderr, "--drain-delete")
		hasPod := func(name string) bool {
			return slices.ContainsFunc(o.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Name == name })
		}
		require.False(o.t, hasPod("lone"))
		require.True(o.t, hasPod(web.Name))
	})
}

func TestMaintainIsRefusedBeforeAnyChange(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 2, Workers: 1}, func(o operator) {
		_, stderr := o.expectNoChange(exitRefused, "maintain --all --role master --action p --confirm lab:2")
		require.Contains(o.t, stderr, "datastore: external")

		stdout, stderr := o.expect(exitDeferred, "maintain --all --action p --confirm lab:3")
		require.Contains(o.t, stdout, "2 deferred, 1 done")
		require.Contains(o.t, stderr, "datastore: external")
		for _, call := range o.Calls() {
			require.NotContains(o.t, call.By.Target, "ncn-m")
		}
	})
}

func TestDryRunFailsIfNoNodeCouldStart(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 3, Workers: 3}, func(o operator) {
		o.Kubernetes().Cordon("ncn-w003", "ops")
		const maintain = "maintain --all --role master --action p "

		stdout, stderr := o.expect(exitRefused, maintain+"--dry-run")
		require.NotContains(o.t, stdout, "No blockers")
		require.Contains(o.t, stderr, "--max-unavailable")

		o.expect(exitOK, maintain+"--dry-run --max-unavailable 2")
		o.expect(exitOK, maintain+"--confirm lab:3 --max-unavailable 2")
	})
}

func TestOnlyNodeIsOfferedARebootWithoutADrain(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Workers: 1}, func(o operator) {
		o.addWebPods(2, kube.PodDisruptionBudget{MinAvailable: "1"})

		stdout, _ := o.expectNoChange(exitRefused, "reboot ncn-w001 --dry-run")
		require.Contains(o.t, stdout, "no other node can run the evicted pods")

		_, stderr := o.expectNoChange(exitRefused, "reboot ncn-w001 --confirm ncn-w001")
		o.expectNoChange(exitRefused, "reboot ncn-w001 --confirm ncn-w001 --no-drain --drain-skip x")
		next := parseFailure(o.t, stderr).next[0]

		// The suggested command omits the drain flags, which conflict with --no-drain.
		_, stderr = o.expectNoChange(exitRefused,
			"reboot --drain-keep-empty-dir ncn-w001 --drain-grace-period 5 --drain-skip=x --confirm ncn-w001")
		require.Equal(o.t, next, parseFailure(o.t, stderr).next[0])

		o.expectNoChange(exitRefused, next) // not confirmed
		o.expectConfirmed(exitOK, next)
		require.Equal(o.t, []string{"ncn-w001"}, o.listRebooted())
	})
}

func TestUpgradeWithoutCSMNamesMaintain(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 1}, func(o operator) {
		_, stderr := o.expectNoChange(exitRefused, "upgrade --all --dry-run")

		require.Regexp(o.t, `installer.*maintain`, stderr)
		require.Equal(o.t, "maintain --help", parseFailure(o.t, stderr).nextText())
	})
}

func TestPreviewCountsOnlyNodesThatNeedTheReboot(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3}, func(o operator) {
		o.requestReboots("ncn-w001", "ncn-w002")

		stdout, _ := o.expectNoChange(exitOK, "reboot --all --if reboot-required --dry-run")

		require.Contains(o.t, stdout, "reboot 2 nodes")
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
