package actions_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func newSiteWithRealController(t *testing.T) (*fakes.Cluster, *ncn.Site) {
	if _, err := exec.LookPath("pgrep"); err != nil {
		t.Skip("needs pgrep")
	}
	cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 2, Fast: true})
	site := cluster.Site()
	site.ControllerExec = nil // start real processes
	return cluster, site
}

func rebootWithCheck(t *testing.T, script string) (hasRebooted bool) {
	cluster, site := newSiteWithRealController(t)
	site.Checks = []ncn.Check{
		{Name: "alive", Before: ncn.Planning, On: ncn.Controller, Script: script, Timeout: 20 * time.Second},
	}
	boots := cluster.Machine("host1").BootCount()
	t.Log(ncn.Reboot(t.Context(), site.Host("host1")))
	return cluster.Machine("host1").BootCount() > boots
}

func TestCheckForAMissingProcessFails(t *testing.T) {
	require.True(t, rebootWithCheck(t, "pgrep -f "+filepath.Base(os.Args[0])), "the test's own process runs")
	require.False(t, rebootWithCheck(t, "pgrep -f shop-backend-that-is-down"), "the check has passed")
	require.False(t, rebootWithCheck(t, "#!/bin/sh\npgrep -f shop-backend-that-is-down"), "the check has passed")
}

func TestActionIsNotSkippedBecauseItsCheckFindsItself(t *testing.T) {
	_, site := newSiteWithRealController(t)
	started := filepath.Join(t.TempDir(), "started")
	site.Actions = []ncn.Action{{
		Name: "start-agent", Phase: ncn.BeforeDisruption, Applies: ncn.Always,
		Do: ncn.Script{
			On: ncn.Controller, Run: "touch " + started, Check: "pgrep -f agent-that-is-down || test -e " + started,
		},
	}}

	require.NoError(t, ncn.Reboot(t.Context(), site.Host("host1")))

	require.FileExists(t, started, "the job has succeeded without running the action")
}

// In dash, "&>" starts the command in the background, and the empty redirection succeeds.
func TestFailingCheckWithBashRedirectionDoesNotPass(t *testing.T) {
	require.False(t, rebootWithCheck(t, "test -e /nonexistent &>/dev/null"), "the check has passed")
}

func TestScriptWithDOSLineEnds(t *testing.T) {
	_, site := newSiteWithRealController(t)
	marker := filepath.Join(t.TempDir(), "marker")
	site.Actions = []ncn.Action{{
		Name: "mark", Phase: ncn.Drained, Applies: ncn.Always,
		Do: ncn.Script{On: ncn.Controller, Run: "echo patched >" + marker + "\r\n"},
	}}

	require.NoError(t, ncn.Maintain(t.Context(), site.Host("host1")))

	require.FileExists(t, marker)
}

func TestActionOnANodeDoesNotFindItself(t *testing.T) {
	if _, err := exec.LookPath("pgrep"); err != nil {
		t.Skip("needs pgrep")
	}
	rig.Subtest(t, "pgrep, &> and CRLF", threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		sh := p.useLocalShell()
		script := ncn.Script{Run: "pgrep -f agent-that-is-down &>/dev/null || echo started >agent\r\n"}

		require.NoError(t, p.runJob(p.firmwareSpec(script, nil)))

		require.Equal(t, "started\n", readFileIfExists(sh.dir, "agent"))
	})
}
