package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// refuseNode adds the check "idle", which fails for one node.
func (o operator) refuseNode(name string, before ncn.CheckStage) {
	run := func(_ context.Context, task ncn.Task) error {
		if task.Node.Name == name {
			return lifecycle.Precondition.Errorf("a user is logged in")
		}
		return nil
	}
	o.site.Checks = []ncn.Check{{Name: "idle", Before: before, Applies: ncn.Always, Timeout: time.Minute, Run: run}}
}

func TestCordonedNodeIsDeferredAndContinued(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.Kubernetes().Cordon("ncn-w001", "alice")
		const nodes, line = " ncn-w001 ncn-w002 --max-unavailable 2", `(?s)Would be deferred: ncn-w001\b.*cordoned by`
		for _, op := range []string{"rebuild", "drain"} {
			out, said := o.expect(exitDeferred, op+nodes+" --dry-run")
			require.Regexp(o.t, line, out+said)
		}
		require.Empty(o.t, o.Calls())

		out, said := o.expect(exitDeferred, "rebuild"+nodes+" --confirm lab:2 --quiet")
		require.Regexp(o.t, line, said)
		require.Contains(o.t, out, "rebuild deferred (1 deferred, 1 done)")
		failure := parseFailure(o.t, said)
		require.Regexp(o.t, `^ncn-w001: .*cordoned by`, failure.cause)
		require.Regexp(o.t, `deferred\. .*ncn-w001.*cordoned`, failure.outcome)
		require.Regexp(o.t, `^continue `, failure.nextText())
		require.NotContains(o.t, said, nothingChanged)
		o.expect(exitDeferred, "show ncn-w001 --watch")
		out, _ = o.expect(exitOK, "jobs")
		require.Regexp(o.t, `rebuild +deferred `, out)
		o.expect(exitDeferred, "continue ncn-w001 --confirm lab:2")
		require.Equal(o.t, 1, o.Machine("ncn-w001").Generation())

		o.Kubernetes().Uncordon("ncn-w001")
		o.expect(exitOK, "continue ncn-w001 --confirm lab:2")
		require.Equal(o.t, 2, o.Machine("ncn-w001").Generation())
		require.Equal(o.t, 2, o.Machine("ncn-w002").Generation())
	})
}

func TestDeferredNodeIsWaivedSkippedOrCanceled(t *testing.T) {
	for name, answer := range map[string]func(operator){
		"waive": func(o operator) {
			out, said := o.expect(exitOK, "continue ncn-w001 --confirm lab:2 --waive idle=asked")
			require.Regexp(o.t, `Waived for \S+: idle`, said)
			require.Contains(o.t, out, "done (2 done)")
		},
		"skip": func(o operator) {
			o.expect(exitOK, "skip ncn-w001 --reason busy")
			out, _ := o.expect(exitOK, "continue ncn-w001 --confirm lab:2")
			require.Contains(o.t, out, "done (1 skipped, 1 done)")
		},
		"cancel": func(o operator) {
			o.expect(exitOK, "cancel ncn-w001 --reason busy")
			o.expect(exitPartial, "show ncn-w001 --watch")
		},
	} {
		t.Run(name, func(t *testing.T) {
			asOperator(t, fakes.CSM16, func(o operator) {
				o.refuseNode("ncn-w001", ncn.Planning)
				_, said := o.expect(exitDeferred, "reboot ncn-w001 ncn-w002 --confirm lab:2 --quiet")
				require.Regexp(o.t, `Would be deferred: ncn-w001: .*a user is logged in`, said)
				require.NotContains(o.t, said, "Would be refused")
				answer(o)
			})
		})
	}
}

func TestToleratedFailureBesideADeferredNodeExitsAsFailed(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		o.refuseNode("ncn-w001", ncn.Disruption)
		o.failAt("ncn-w002", "backup")
		out, said := o.expect(exitFailed, "rebuild ncn-w001 ncn-w002 --failure-budget 1 --confirm lab:2")
		require.Contains(o.t, out, "1 deferred, 1 failed")
		require.NotContains(o.t, said, nothingChanged)
	})
}

func TestNotAfterDefersTheRest(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		end := time.Now().Add(10 * time.Minute).Format(time.RFC3339)
		out, said := o.expect(exitDeferred, "reboot ncn-w001 ncn-w002 --soak 1h --confirm lab:2 --not-after "+end)
		require.Contains(o.t, said, "no node starts after ")
		require.Contains(o.t, out, "1 done, 1 deferred")
		require.NotContains(o.t, said, "ncnctl continue", "the job starts no node any more")
		require.Contains(o.t, said, "submit a new job")
	})
}

func TestDryRunAndJobAgreeAboutAFailingCheck(t *testing.T) {
	for _, c := range []struct {
		command     string
		clusterWide bool
		code        int
	}{
		{"reboot ncn-w001 ncn-w002 --confirm lab:2", false, exitDeferred},
		{"rebuild ncn-w001 ncn-w002 --confirm lab:2", false, exitDeferred},
		{"reboot ncn-w001 ncn-w002 --confirm lab:2", true, exitRefused},
		{"reboot ncn-w001 --confirm lab:1", false, exitRefused},
		{"unattended reboot ncn-w001 ncn-w002", false, exitDeferred},
	} {
		t.Run(c.command, func(t *testing.T) {
			asOperator(t, fakes.CSM16, func(o operator) {
				o.requestReboots("ncn-w001", "ncn-w002")
				o.refuseNode("ncn-w001", ncn.Disruption)
				o.site.Checks[0].ClusterWide = c.clusterWide
				_, said := o.expectNoChange(c.code, c.command+" --dry-run")
				require.Contains(o.t, said, "a user is logged in")
				o.expect(c.code, c.command)
			})
		})
	}
}
