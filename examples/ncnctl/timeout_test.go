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

// expect runs a command, requires its exit code, and returns its stdout and stderr.
func (o operator) expect(want int, command string) (out, said string) {
	o.t.Helper()
	code, out, said := o.run(strings.Fields(command)...)
	require.Equal(o.t, want, code, command)
	return out, said
}

// detach creates a job, and returns its ID.
func (o operator) detach(command string) string {
	o.t.Helper()
	out, _ := o.expect(exitOK, command+" --detach")
	return strings.TrimSpace(out)
}

func (o operator) blockEvictionsOfBSS() {
	o.Kubernetes().RemoveBudget("services", "cray-bss")
	o.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "services", Name: "never"}, MaxUnavailable: "0",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app.kubernetes.io/name": "cray-bss"}},
	})
}

// A budget is named while the drain waits and at the time limit. Then the node is uncordoned.
func TestBlockedDrainEndsAtItsTimeLimit(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.blockEvictionsOfBSS()
		began := time.Now()
		o.site.Timeouts.Drain = 5 * time.Minute
		_, said := o.expect(exitFailed, "drain ncn-w001 --confirm ncn-w001")
		require.Equal(o.t, 5*time.Minute, time.Since(began))
		require.Equal(o.t, "failed", o.newestJob().Activity)
		const pod, budget = `services/cray-bss-\S+`, `PodDisruptionBudget services/never allows no `
		require.Regexp(o.t, `ncn-w001: Drain: waiting for .*`+pod+`.*`+budget, said)
		require.Contains(o.t, said, "ncn-w001: Drain timed out after 5m")
		failure := parseFailure(o.t, said)
		require.Regexp(o.t, `^cannot evict pod `+pod+` from ncn-w001\n  `+budget, failure.cause)
		require.Contains(o.t, failure.details, "drain ncn-w001 --dry-run")
		require.NotContains(o.t, said, nothingChanged)
		out, _ := o.expect(exitFailed, "drain ncn-w001 --dry-run")
		require.Regexp(o.t, `(?m)^ncn-w001 is not cordoned$`, out)
	})
}

func TestRebuildKeepsTheDisksAfterABlockedDrain(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.blockEvictionsOfBSS()
		o.site.Timeouts.Drain = 5 * time.Minute
		_, said := o.expect(exitFailed, "rebuild ncn-w001 --confirm ncn-w001")
		require.Regexp(o.t, `^cannot evict pod services/cray-bss-\S+ from ncn-w001`, parseFailure(o.t, said).cause)
		out, _ := o.expect(exitOK, "show ncn-w001 --verbose")
		require.Regexp(o.t, `(?m)^\d+ +wipe +- `, out)
		require.NotRegexp(o.t, `(?m)^Problem`, out)
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())
		require.Empty(o.t, o.Check())
		o.expect(exitOK, "rebuild ncn-w001 --confirm ncn-w001 --drain-skip services")
	})
}

func TestJobContinuesAfterTheTimeoutOfACommand(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.Hang(fakes.PowerSet.On("ncn-w003"))
		o.detach("power cycle ncn-w003 --force hung --confirm ncn-w003")
		began := time.Now()
		_, said := o.expect(exitFailed, "continue ncn-w003 --timeout 3s")
		require.Equal(o.t, 3*time.Second, time.Since(began))
		require.Empty(o.t, o.UnfiredFaults())
		require.Regexp(o.t, `(?m)^--timeout 3s has expired$`, said)
		require.Regexp(o.t, `^continue `, parseFailure(o.t, said).nextText())
		require.Contains(o.t, said, "not paused, so a server may continue it")
		listed, _ := o.expect(exitOK, "jobs")
		require.NotContains(o.t, listed, "paused")
		out, _ := o.expect(exitOK, "continue ncn-w003")
		require.Regexp(o.t, `(?m)^Job \S+: power-cycle done \(\S+\)$`, out)
	})
}

// Show asks the cluster for 5 s why no host starts.
func TestShowNamesWhyNoHostStarts(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		id := o.detach("rebuild ncn-w[001-003] --confirm lab:3")
		o.Kubernetes().Cordon("ncn-w002", "ops")
		out, _ := o.expect(exitOK, "show "+id)
		require.Contains(o.t, out,
			"\nNot starting more nodes: 1 unavailable, and the limit is 1: ncn-w002 (cordoned by an administrator); "+
				"return those nodes to service, or replace the job by one with a higher limit (--max-unavailable 2)\n")

		o.Fail(fakes.Match{Op: fakes.KubeRead, Name: "nodes"}, lifecycle.Unavailable)
		out, _ = o.expect(exitOK, "show "+id)
		require.Contains(o.t, out, "\nNot starting more nodes: cannot determine which nodes are out of service: ")
	})
}

func TestStoppedWatchReportsNoTroubleOfTheCluster(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		id := o.detach("reboot ncn-w001 ncn-w003 --confirm lab:2")
		o.Hang(fakes.Match{Op: fakes.KubeRead, Name: "nodes"})
		began := time.Now()
		_, said := o.expect(exitFailed, "show "+id+" --watch --timeout 2s")
		require.Equal(o.t, 2*time.Second, time.Since(began))
		require.Empty(o.t, o.UnfiredFaults())
		require.NotContains(o.t, said, "unknown")
		require.NotContains(o.t, said, "cannot determine")
	})
}

// Completion has a timeout of 2 s.
func TestCompletionOfNodesAndJobs(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		out, _ := o.expect(exitOK, "complete -- --site site.yaml rebuild ncn-w001 ncn-w")
		require.Regexp(o.t, `(?m)^ncn-w002$`, out)
		id := o.detach("reboot ncn-w001 --confirm ncn-w001")
		_, out, _ = o.run("complete", "--", "show", "")
		require.Contains(o.t, strings.Fields(out), id)
	})
}
