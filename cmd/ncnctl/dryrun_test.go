package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
)

// countScreenRows returns how many rows of 80 columns the piped output takes once it is wrapped.
func countScreenRows(output string) (rows int) {
	for line := range strings.Lines(output) {
		rows += len(wrap(strings.TrimSuffix(line, "\n"), defaultWidth, 2))
	}
	return rows
}

func TestRebuildOfOneNodeFitsOnAScreen(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		for _, node := range []string{"ncn-w001", "ncn-m002", "ncn-s001"} {
			plan, _ := o.expectNoChange(exitOK, "rebuild --dry-run "+node)
			require.Contains(o.t, plan, "wwn-")
			require.Less(o.t, countScreenRows(plan), defaultHeight, plan)

			prompt, _, found := strings.Cut(o.answer("no", exitRefused, "rebuild "+node), "to continue: ")
			require.True(o.t, found)
			require.Equal(o.t, strings.Count(plan, "wwn-"), strings.Count(prompt, "wwn-"))
			require.Less(o.t, countScreenRows(prompt), defaultHeight, prompt)
		}
	})
}

func TestDryRunNamesACauseOnce(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		for _, nodes := range []string{"worker1", "worker1 worker2 worker3"} {
			stdout, stderr := o.expectNoChange(exitRefused, "rebuild --image debian/31 --dry-run "+nodes)
			require.Equal(o.t, 1, strings.Count(stdout+stderr, "missing"), stdout+stderr)
			require.Contains(o.t, stdout, strings.ReplaceAll(nodes, " ", ", "))
		}
	})
}

func TestDryRunsNameABlockingBudgetOncePerNode(t *testing.T) {
	commands := []string{
		"reboot worker1", "reboot worker1 master3", "drain worker1", "drain worker1 master3 --max-unavailable 2",
	}
	for _, command := range commands {
		t.Run(command, func(t *testing.T) {
			atTerminal(t, func(o operator) {
				o.blockDNSEvictions()

				code, stdout, stderr := o.run(strings.Fields(command + " --dry-run")...)

				require.NotEqual(o.t, exitOK, code)
				require.Equal(o.t, 1, strings.Count(stdout+stderr, "kube-system/dns"), stdout+stderr)
			})
		})
	}
}

func TestDryRunNamesTheLimitThatWouldLetANodeStart(t *testing.T) {
	atTerminal(t, func(o operator) {
		o.Kubernetes().Cordon("worker3", "ops")

		stdout, stderr := o.expectNoChange(exitRefused, "reboot worker1 worker2 --dry-run")

		require.Equal(o.t, 1, strings.Count(stdout+stderr, "--max-unavailable 2"), stdout+stderr)
		o.expectNoChange(exitOK, "reboot worker1 worker2 --dry-run --max-unavailable 2")
	})
}

func TestDryRunsNamePodsThatAreStuckTerminating(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		deleted := time.Now().Add(-time.Hour)
		o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "hung", Deleting: deleted}, Node: "worker1"})
		o.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Name: "leftover", Deleting: deleted, Finalizers: []string{"example.org/uninstalled"}},
			Node: "worker1", Phase: kube.Succeeded,
		})

		for _, command := range []string{"drain", "reboot"} {
			stdout, _ := o.expectNoChange(exitOK, command+" worker1 --dry-run")
			require.Contains(o.t, stdout, "default/hung", command)
			require.Contains(o.t, stdout, "default/leftover", command)
		}
	})
}
