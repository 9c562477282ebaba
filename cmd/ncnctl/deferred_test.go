package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestCordonedNodeIsDeferredAndContinued(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.Kubernetes().Cordon("ncn-w001", "alice")
		const nodes = " ncn-w001 ncn-w002 --max-unavailable 2"
		const line = `(?s)Would be deferred: ncn-w001\b.*cordoned by`

		for _, op := range []string{"rebuild", "drain"} {
			stdout, stderr := o.expect(exitDeferred, op+nodes+" --dry-run")
			require.Regexp(o.t, line, stdout+stderr)
		}
		require.Empty(o.t, o.Calls())

		stdout, stderr := o.expect(exitDeferred, "rebuild"+nodes+" --confirm lab:2 --quiet")
		require.Regexp(o.t, line, stderr)
		require.Contains(o.t, stdout, "rebuild deferred (1 deferred, 1 done)")
		failure := parseFailure(o.t, stderr)
		require.Regexp(o.t, `^ncn-w001: .*cordoned by`, failure.cause)
		require.Regexp(o.t, `deferred\. .*ncn-w001.*cordoned`, failure.outcome)
		require.Regexp(o.t, `^continue `, failure.nextText())
		require.NotContains(o.t, stderr, nothingChanged)

		o.expect(exitDeferred, "show ncn-w001 --watch")
		stdout, _ = o.expect(exitOK, "jobs")
		require.Regexp(o.t, `rebuild +deferred `, stdout)
		o.expect(exitDeferred, "continue ncn-w001 --confirm lab:2")
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())

		o.Kubernetes().Uncordon("ncn-w001")
		o.expect(exitOK, "continue ncn-w001 --confirm lab:2")
		require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
		require.Equal(o.t, 2, o.Machine("ncn-w002").Generation())
	})
}

func TestDeferredNodeIsWaivedSkippedOrCanceled(t *testing.T) {
	tests := map[string]func(operator){
		"waive": func(o operator) {
			stdout, stderr := o.expect(exitOK, "continue ncn-w001 --confirm lab:2 --waive idle=asked")
			require.Regexp(o.t, `Waived for \S+: idle`, stderr)
			require.Contains(o.t, stdout, "done (2 done)")
		},
		"skip": func(o operator) {
			o.expect(exitOK, "skip ncn-w001 --reason busy")
			stdout, _ := o.expect(exitOK, "continue ncn-w001 --confirm lab:2")
			require.Contains(o.t, stdout, "done (1 skipped, 1 done)")
		},
		"cancel": func(o operator) {
			o.expect(exitOK, "cancel ncn-w001 --reason busy")
			o.expect(exitPartial, "show ncn-w001 --watch")
		},
	}
	for name, resolve := range tests {
		t.Run(name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				o.refuseNode("ncn-w001", ncn.Planning)
				_, stderr := o.expect(exitDeferred, "reboot ncn-w001 ncn-w002 --confirm lab:2 --quiet")
				require.Regexp(o.t, `Would be deferred: ncn-w001: .*a user is logged in`, stderr)
				require.NotContains(o.t, stderr, "Would be refused")

				resolve(o)
			})
		})
	}
}

func TestToleratedFailureWithADeferredNodeExitsAsFailed(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.refuseNode("ncn-w001", ncn.Disruption)
		o.failAt("ncn-w002", "backup")

		stdout, stderr := o.expect(exitFailed, "rebuild ncn-w001 ncn-w002 --failure-budget 1 --confirm lab:2")

		require.Contains(o.t, stdout, "1 deferred, 1 failed")
		require.NotContains(o.t, stderr, nothingChanged)
	})
}

func TestNotAfterDefersTheRest(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		end := time.Now().Add(10 * time.Minute).Format(time.RFC3339)

		stdout, stderr := o.expect(exitDeferred, "reboot ncn-w001 ncn-w002 --soak 1h --confirm lab:2 --not-after "+end)

		require.Contains(o.t, stderr, "no node starts after ")
		require.Contains(o.t, stdout, "1 done, 1 deferred")
		require.NotContains(o.t, stderr, "ncnctl continue", "the job starts no node any more")
		require.Contains(o.t, stderr, "submit a new job")
	})
}

func TestDryRunAndJobAgreeAboutAFailingCheck(t *testing.T) {
	tests := []struct {
		command     string
		clusterWide bool
		code        int
	}{
		{command: "reboot ncn-w001 ncn-w002 --confirm lab:2", code: exitDeferred},
		{command: "rebuild ncn-w001 ncn-w002 --confirm lab:2", code: exitDeferred},
		{command: "reboot ncn-w001 ncn-w002 --confirm lab:2", clusterWide: true, code: exitRefused},
		{command: "reboot ncn-w001 --confirm lab:1", code: exitRefused},
		{command: "unattended reboot ncn-w001 ncn-w002", code: exitDeferred},
	}
	for _, tt := range tests {
		t.Run(tt.command, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				o.requestReboots("ncn-w001", "ncn-w002")
				o.refuseNode("ncn-w001", ncn.Disruption)
				o.site.Checks[0].ClusterWide = tt.clusterWide

				_, stderr := o.expectNoChange(tt.code, tt.command+" --dry-run")
				require.Contains(o.t, stderr, "a user is logged in")
				o.expect(tt.code, tt.command)
			})
		})
	}
}
