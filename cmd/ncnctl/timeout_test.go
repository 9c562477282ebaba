package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
)

// These commands have time limits of seconds, so their tests run in a bubble and not in a script.

func (o operator) blockEvictionsOfBSS() {
	o.Kubernetes().RemoveBudget("services", "cray-bss")
	o.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "services", Name: "never"}, MaxUnavailable: "0",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app.kubernetes.io/name": "cray-bss"}},
	})
}

// The blocking PodDisruptionBudget is named during the wait and in the error. After the timeout,
// the node is uncordoned.
func TestBlockedDrainEndsAtItsTimeLimit(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.blockEvictionsOfBSS()
		began := time.Now()
		o.site.Timeouts.Drain = 5 * time.Minute

		_, stderr := o.expect(exitFailed, "drain ncn-w001 --confirm ncn-w001")

		require.Equal(o.t, 5*time.Minute, time.Since(began))
		require.Equal(o.t, "failed", o.newestJob().Activity)
		const pod, budget = `services/cray-bss-\S+`, `PodDisruptionBudget services/never allows no `
		require.Regexp(o.t, `ncn-w001: Drain: waiting for .*`+pod+`.*`+budget, stderr)
		require.Contains(o.t, stderr, "ncn-w001: Drain timed out after 5m")

		failure := parseFailure(o.t, stderr)
		require.Regexp(o.t, `^cannot evict pod `+pod+` from ncn-w001\n  `+budget, failure.cause)
		require.Contains(o.t, failure.details, "drain ncn-w001 --dry-run")
		require.NotContains(o.t, stderr, nothingChanged)

		stdout, _ := o.expect(exitFailed, "drain ncn-w001 --dry-run")
		require.Regexp(o.t, `(?m)^ncn-w001 is not cordoned$`, stdout)
	})
}

func TestRebuildKeepsTheDisksAfterABlockedDrain(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.blockEvictionsOfBSS()
		o.site.Timeouts.Drain = 5 * time.Minute

		_, stderr := o.expect(exitFailed, "rebuild ncn-w001 --confirm ncn-w001")

		require.Regexp(o.t, `^cannot evict pod services/cray-bss-\S+ from ncn-w001`, parseFailure(o.t, stderr).cause)
		stdout, _ := o.expect(exitOK, "show ncn-w001 --verbose")
		require.Regexp(o.t, `(?m)^\d+ +wipe +- `, stdout)
		require.NotRegexp(o.t, `(?m)^Problem`, stdout)
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())
		require.Empty(o.t, o.Check())

		o.expect(exitOK, "rebuild ncn-w001 --confirm ncn-w001 --drain-skip services")
	})
}

func TestJobContinuesAfterTheTimeoutOfACommand(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.Hang(fakes.PowerSet.On("ncn-w003"))
		o.detach("power cycle ncn-w003 --force hung --confirm ncn-w003")
		began := time.Now()

		_, stderr := o.expect(exitFailed, "continue ncn-w003 --timeout 3s")

		require.Equal(o.t, 3*time.Second, time.Since(began))
		require.Empty(o.t, o.UnfiredFaults())
		require.Regexp(o.t, `(?m)^--timeout 3s has expired$`, stderr)
		require.Regexp(o.t, `^continue `, parseFailure(o.t, stderr).nextText())
		require.Contains(o.t, stderr, "not paused, so a server may continue it")
		listed, _ := o.expect(exitOK, "jobs")
		require.NotContains(o.t, listed, "paused")

		stdout, _ := o.expect(exitOK, "continue ncn-w003")
		require.Regexp(o.t, `(?m)^Job \S+: power-cycle done \(\S+\)$`, stdout)
	})
}

// The show command spends up to 5 s querying the cluster for the reason why no node starts.
func TestShowNamesWhyNoHostStarts(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.detach("rebuild ncn-w[001-003] --confirm lab:3")
		o.Kubernetes().Cordon("ncn-w002", "ops")
		stdout, _ := o.expect(exitOK, "show "+id)
		require.Contains(o.t, stdout,
			"\nNot starting more nodes: 1 unavailable, and the limit is 1: ncn-w002 (cordoned by an administrator); "+
				"return those nodes to service, or replace the job by one with a higher limit (--max-unavailable 2)\n")

		o.Fail(fakes.Match{Op: fakes.KubeRead, Name: "nodes"}, lifecycle.Unavailable)
		stdout, _ = o.expect(exitOK, "show "+id)
		require.Contains(o.t, stdout, "\nNot starting more nodes: cannot determine which nodes are out of service: ")
	})
}

func TestStoppedWatchReportsNoTroubleOfTheCluster(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.detach("reboot ncn-w001 ncn-w003 --confirm lab:2")
		o.Hang(fakes.Match{Op: fakes.KubeRead, Name: "nodes"})
		began := time.Now()

		_, stderr := o.expect(exitFailed, "show "+id+" --watch --timeout 2s")

		require.Equal(o.t, 2*time.Second, time.Since(began))
		require.Empty(o.t, o.UnfiredFaults())
		require.NotContains(o.t, stderr, "unknown")
		require.NotContains(o.t, stderr, "cannot determine")
	})
}

// Completion has a timeout of 2 s.
func TestCompletionOfNodesAndJobs(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		stdout, _ := o.expect(exitOK, "complete -- --site site.yaml rebuild ncn-w001 ncn-w")
		require.Regexp(o.t, `(?m)^ncn-w002$`, stdout)

		id := o.detach("reboot ncn-w001 --confirm ncn-w001")
		_, stdout, _ = o.run("complete", "--", "show", "")
		require.Contains(o.t, strings.Fields(stdout), id)
	})
}
