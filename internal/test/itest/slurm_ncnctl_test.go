package itest_test

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
)

// building lets one test build at a time, so that the others find the packages compiled.
var building sync.Mutex

// installNcnctl builds ncnctl, and writes the site file of docs/guides/slurm.md with further keys
// of compute.
func (l *slurmLab) installNcnctl(compute ...string) {
	building.Lock()
	out, err := exec.Command("go", "build", "-o", l.filePath("ncnctl"), "../../../cmd/ncnctl").CombinedOutput()
	building.Unlock()
	require.NoError(l.t, err, "%s", out)

	l.writeFile("site.yaml", `cluster: hpc
journal: journal
poll: 1s
compute:
  reboot: scontrol reboot "$NODE"
  settle: 1s
  `+strings.Join(compute, "\n  "))
}

// runProgram returns the output of a command line, in which ncnctl has the lab's site file.
func (l *slurmLab) runProgram(line string) (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 8*time.Minute)
	defer cancel()
	words := strings.Fields(strings.Replace(line, "ncnctl", l.filePath("ncnctl")+" --site site.yaml", 1))
	out, err := l.newCommand(ctx, words[0], words[1:]...).CombinedOutput()
	return string(out), err
}

func (l *slurmLab) requireSuccess(line string) string {
	l.t.Helper()
	out, err := l.runProgram(line)
	require.NoError(l.t, err, "%s", out)
	return out
}

const upgradeBatch = "ncnctl crus --partition batch --max-booting 2 "

// One command and the site file of docs/guides/slurm.md reboot all nodes of a Slurm that runs jobs.
func TestNcnctlRebootsAllNodes(t *testing.T) {
	t.Parallel()
	nodes := []string{nodeA, nodeB, "cn3"}
	l := startSlurm(t, nodes)
	l.installNcnctl(`health: touch "healthy.$NODE"`)
	l.runJob(nodeA, pastTheDrain)
	l.runJob(nodeB, pastTheDrain)
	require.NoError(t, l.submitJob(t.Context(), forOneSecond, "-w", nodeA)) // runs after the reboot

	preview := l.requireSuccess(upgradeBatch + "--dry-run")
	require.Contains(t, preview, "Up to 3 of the nodes are drained", "not only the 2 that boot")

	l.requireSuccess(upgradeBatch + "--confirm hpc:3")

	l.waitUntil("all three jobs", func() bool { return l.countFinishedJobs() == 3 })
	for _, node := range nodes {
		require.FileExists(t, l.filePath("healthy."+node))
		l.waitForNodeText(node, "State=IDLE ")
	}
	require.Equal(t, len(nodes), l.countBoots())
	require.Empty(t, l.killed)
}

func TestNcnctlChecksSlurmBeforehand(t *testing.T) {
	t.Parallel()
	l := startSlurm(t, []string{nodeA})
	l.installNcnctl()

	requireRefusal := func(prefix, word string) {
		t.Helper()
		for _, line := range []string{"ncnctl doctor", upgradeBatch + "--dry-run", upgradeBatch + "--confirm hpc:1"} {
			out, err := l.runProgram(prefix + line)
			require.Error(t, err, "%s", out)
			require.Contains(t, out, word)
		}
		require.Contains(t, l.showNode(nodeA), "State=IDLE ")
	}
	reconfigure := func(conf string) {
		l.conf = conf
		l.restartController()
		l.waitForNodeText(nodeA, "State=IDLE ")
	}

	require.Contains(t, l.requireSuccess("ncnctl doctor"), "ResumeTimeout", "the default is short")
	require.Contains(t, l.requireSuccess(upgradeBatch+"--dry-run"), "ResumeTimeout")

	defaults := l.conf
	reconfigure(defaults + "ReturnToService=2\n")
	requireRefusal("", "ResumeTimeout")

	reconfigure(strings.Replace(defaults, "RebootProgram=", "#", 1))
	requireRefusal("", "RebootProgram")

	reconfigure(defaults + "ReturnToService=2\nResumeTimeout=600\n")
	require.NotContains(t, l.requireSuccess("ncnctl doctor"), "ResumeTimeout")

	require.NoError(t, os.RemoveAll(l.filePath("journal")))
	l.runShell("chmod 1777 . && chmod 644 site.yaml slurm.conf cgroup.conf")
	requireRefusal("setpriv --reuid 65534 --regid 65534 --clear-groups ", "may not change nodes")
}

// Two nodes are dead, one runs the image, and one is drained.
func TestNcnctlOnAMachineThatIsNotHealthy(t *testing.T) {
	level.SkipUnlessFull(t, "waits for Slurm in real time")
	t.Parallel()

	l := startSlurm(t, []string{"cn1", "cn2", "cn3", "cn4", "cn5", "cn6"})
	l.installNcnctl(`image: if [ "$NODE" = cn3 ] || [ -e "booted.$NODE" ]; then echo v2; else echo v1; fi`)
	l.whileOff = func(node string) { l.writeFile("booted."+node, "") }
	for _, node := range []string{"cn1", "cn2"} {
		_ = l.slurmds[node].cmd.Process.Kill()
	}
	l.runShell("scontrol update NodeName=cn[1-2] State=NoResp")
	l.runShell("scontrol update NodeName=cn[1-2] State=DOWN Reason=mainboard")
	l.runShell("scontrol update NodeName=cn4 State=DRAIN Reason='Kill task failed'")
	l.waitForNodeText("cn2", "DOWN+NOT_RESPONDING")

	preview, err := l.runProgram(upgradeBatch + "--image v2 --dry-run")
	require.ErrorContains(t, err, "exit status 7", "%s", preview)
	wantLines := []string{
		`dead: cn1, cn2`, `cn1: .*mainboard`, `already runs the image: cn3`, `cn4: .*Kill task failed`,
	}
	for _, line := range wantLines {
		require.Regexp(t, line, preview)
	}

	table, err := l.runProgram(upgradeBatch + "--image v2 --confirm hpc:6")
	require.Error(t, err, "%s", table)
	wantRows := []string{
		`cn1 \+1 +deferred`, // nodes that were deferred for the same reason share a row
		`cn2: deferred`, `Error: cn1: .*mainboard`, `cn3 +skipped .*image`,
		`cn4 +done .*out of service: Kill task failed`, `cn5 +done`, `cn6 +done`,
	}
	for _, row := range wantRows {
		require.Regexp(t, row, table)
	}

	require.Equal(t, 3, l.countBoots())
	require.Regexp(t, `State=DOWN\+NOT_RESPONDING .* Reason=mainboard`, l.showNode("cn1"))
	require.Regexp(t, `\+DRAIN.* Reason=Kill task failed`, l.showNode("cn4"))
}

// At ResumeTimeout, Slurm sets the node down, and version 22.05 removes the drain.
func TestBootLongerThanResumeTimeout(t *testing.T) {
	level.SkipUnlessFull(t, "waits for Slurm in real time")
	t.Parallel()

	l := startSlurm(t, []string{nodeA}, "ResumeTimeout=2")
	l.installNcnctl()
	l.whileOff = func(node string) { l.waitForNodeText(node, "reboot timed out") }

	require.NotContains(t, l.requireSuccess(upgradeBatch+"--confirm hpc:1 --verbose"), "killed")

	l.waitForNodeText(nodeA, "State=IDLE ")
}
