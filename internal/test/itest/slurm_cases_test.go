package itest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/journal"
)

// The tests inject faults on nodeA; nodeB is the control.
const nodeA, nodeB = "gpu-a01", "cn2"

// slurmCase is a session for two nodes of a real Slurm.
type slurmCase struct {
	*slurmLab
	session crus.Session
}

func startCase(t *testing.T, conf ...string) *slurmCase {
	t.Parallel()
	l := startSlurm(t, []string{nodeA, nodeB}, conf...)
	return &slurmCase{l, crus.Session{
		Spec: crus.Spec{Partition: "batch", Order: crus.OrderAsFree, UpgradeStepSize: 2, WorkloadManagerType: "slurm"},
		Boot: l, WLM: slurm.New(slurm.Config{Runner: l}), PollInterval: time.Second, SettleTime: time.Second,
		Journal: journal.NewMemory(),
	}}
}

// runUpgrade runs the session, and checks that no node fails and that no job is killed.
func (c *slurmCase) runUpgrade() {
	c.t.Helper()
	c.runUpgradeWantFailed()
}

// runUpgradeWantFailed is like runUpgrade, but exactly the given nodes must fail.
func (c *slurmCase) runUpgradeWantFailed(wantFailed ...string) (message string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 8*time.Minute)
	defer cancel()
	err := crus.Run(ctx, c.session)

	var failed []string
	if listed, ok := errors.AsType[*crus.NodesError](err); ok {
		require.Empty(c.t, listed.Deferred)
		for _, h := range listed.Failed {
			failed = append(failed, h.Name)
		}
	} else {
		require.NoError(c.t, err, "%s%s", c.showNode(nodeA), c.showNode(nodeB))
	}
	require.Equal(c.t, wantFailed, failed, "%v", err)

	c.mu.Lock()
	defer c.mu.Unlock()
	require.Empty(c.t, c.killed)
	return fmt.Sprint(err)
}

func (c *slurmCase) updateNode(change string) {
	c.runShell("scontrol update NodeName=" + nodeA + " " + change)
}

func (c *slurmCase) requireInService() {
	require.NotRegexp(c.t, ` State=\S*(DRAIN|FAIL|\bDOWN)\S* Threads`, c.showNode(nodeA))
}

func (c *slurmCase) requireDrainedFor(reason string) {
	require.Regexp(c.t, `\+DRAIN.* Reason=`+reason, c.showNode(nodeA))
}

// onlyOnNodeA limits a hook of the lab to nodeA.
func onlyOnNodeA(f func()) func(string) {
	return func(node string) {
		if node == nodeA {
			f()
		}
	}
}

// A boot often takes longer than SlurmdTimeout (default 300 s). ReturnToService is 0 by default.
func TestBoot(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"0", "1", "2"} {
		t.Run("ReturnToService"+value, func(t *testing.T) { // nodeB boots quickly, nodeA slowly
			c := startCase(t, "ReturnToService="+value, "SlurmdTimeout=20")
			c.whileOff = onlyOnNodeA(func() { c.waitForNodeText(nodeA, "State=DOWN") })

			c.runUpgrade()

			c.requireInService()
		})
	}
}

func TestRunningJobAndEpilog(t *testing.T) {
	c := startCase(t, "Epilog=@/epilog")
	c.runJob(nodeA, pastTheDrain)

	c.runUpgrade()

	c.requireInService()
}

// A node with a suspended job is IDLE. Its AllocMem is 0 unless Slurm counts memory.
func TestSuspendedJob(t *testing.T) {
	t.Parallel()
	tests := map[string][]string{
		"CR_Core":        nil,
		"CR_Core_Memory": {"SelectTypeParameters=CR_Core_Memory"},
		"linear":         {"SelectType=select/linear", "SelectTypeParameters="},
	}
	for name, conf := range tests {
		t.Run(name, func(t *testing.T) {
			c := startCase(t, conf...)
			c.runJob(nodeA, untilCanceled)
			defer c.cancelJobs(nodeA)
			c.runShell("scontrol suspend $(squeue -h -o %i)")
			c.session.DrainTimeout = 10 * time.Second

			c.runUpgradeWantFailed(nodeA)

			c.requireInService()
		})
	}
}

func TestAdminSetNodeDown(t *testing.T) {
	t.Parallel()
	for _, value := range []string{"0", "2"} {
		t.Run("ReturnToService"+value, func(t *testing.T) {
			c := startCase(t, "ReturnToService="+value)
			c.updateNode("State=DOWN Reason='bad DIMM, ticket 4711'")

			c.runUpgrade()

			c.requireDrainedFor("bad DIMM, ticket 4711")
		})
	}
}

func TestUntouchedNodeStaysDown(t *testing.T) {
	c := startCase(t)
	c.updateNode("State=DOWN Reason='ticket 4711'")
	c.session.Boot = refusingBoot{c.session.Boot}

	require.Error(t, crus.Run(t.Context(), c.session))

	require.Regexp(t, ` State=DOWN .* Reason=ticket 4711`, c.showNode(nodeA))
}

// refusingBoot reboots no node.
type refusingBoot struct{ crus.Boot }

func (refusingBoot) Start(context.Context, string, string, []string) error { return lifecycle.Denied }

func TestAdminDrain(t *testing.T) {
	t.Parallel()
	tests := map[string]string{
		"plain": "ticket 4711",
		"lines": "ticket 4711\nState=IDLE second line",
		"keys":  "ticket 4711 job=42 State=IDLE [me@site]",
	}
	for name, reason := range tests {
		t.Run(name, func(t *testing.T) {
			c := startCase(t)
			c.updateNode("State=DRAIN Reason='" + reason + "'")

			c.runUpgrade()

			c.requireDrainedFor("ticket 4711")
		})
	}
}

func TestAdminDrainsDuringBoot(t *testing.T) {
	c := startCase(t)
	c.whileOff = onlyOnNodeA(func() { c.updateNode("State=DRAIN Reason='ticket 4711'") })

	c.runUpgrade()

	c.requireDrainedFor("ticket 4711")
}

func TestCommentLooksLikeFields(t *testing.T) {
	c := startCase(t)
	c.updateNode("Comment='at the last fault: State=MIXED AllocMem=64000'")

	c.runUpgrade()
}

func TestHiddenPartition(t *testing.T) {
	c := startCase(t, "PartitionName=batch Nodes=ALL Default=YES Hidden=YES")

	c.runUpgrade()

	c.requireInService()
}

func TestMaintenanceReservation(t *testing.T) {
	c := startCase(t)
	c.runShell("scontrol create reservation StartTime=now Duration=60 Users=root Flags=MAINT,IGNORE_JOBS Nodes=ALL")
	c.waitForNodeText(nodeA, "MAINT")

	c.runUpgrade()

	c.requireInService()
}

// BOS turns a node off several polls after its session was created. In the meantime, an
// administrator resumes the node, and a job starts before the next poll.
func TestResumedBeforePowerOff(t *testing.T) {
	c := startCase(t)
	wlm := &pausableWLM{WLM: c.session.WLM}
	c.session.WLM = wlm
	c.beforeOff = onlyOnNodeA(func() {
		wlm.mu.Lock()
		c.updateNode("State=RESUME")
		c.runJob(nodeA, untilCanceled)
		wlm.mu.Unlock()
		c.waitForNodeText(nodeA, "upgrading-boot-session-failed")
	})
	defer c.cancelJobs(nodeA)

	c.runUpgradeWantFailed(nodeA)

	require.NotEmpty(t, c.jobsOn(nodeA))
}

// pausableWLM does not respond while mu is locked.
type pausableWLM struct {
	crus.WLM
	mu sync.Mutex
}

func (w *pausableWLM) NodeStates(ctx context.Context, nodes []string) ([]crus.Node, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.WLM.NodeStates(ctx, nodes)
}

// The drain of `scontrol reboot ASAP` ends by itself when the node registers.
func TestRebootASAPPending(t *testing.T) {
	c := startCase(t)
	c.runJob(nodeA, pastTheDrain)
	c.runShell("scontrol reboot ASAP nextstate=RESUME " + nodeA)

	c.runUpgrade()

	c.requireInService()
}

// Without ASAP, Slurm reboots the node as soon as the session's drain has emptied it.
func TestRebootPending(t *testing.T) {
	c := startCase(t)
	c.runJob(nodeA, pastTheDrain)
	c.runShell("scontrol reboot " + nodeA)

	c.runUpgrade()

	c.requireInService()
}

// The node comes back with less memory than Slurm expects.
func TestInvalidRegistration(t *testing.T) {
	level.SkipUnlessFull(t, "waits for Slurm in real time")

	c := startCase(t, "SlurmdParameters=")
	c.session.SettleTime = 0 // slurmctld is killed
	c.whileOff = onlyOnNodeA(func() {
		c.conf = strings.Replace(c.conf, "RealMemory=100", "RealMemory=90000000", 1)
		c.restartController()
	})

	message := c.runUpgradeWantFailed(nodeA)

	if strings.Contains(c.showNode(nodeA), "Reason=Low RealMemory") {
		require.Regexp(t, `INVALID_REG\S*: Low RealMemory`, message)
		return
	}
	require.Regexp(t, `INVALID_REG.*slurmctld log for INVAL`, message)
	log, err := os.ReadFile(c.filePath("slurmctld.log"))
	require.NoError(t, err)
	require.Contains(t, string(log), "INVAL with reason:Low RealMemory")
}

// The epilog hangs until the lab's directory is removed. The error's advice frees the node.
func TestJobHangsInCompleting(t *testing.T) {
	c := startCase(t, "Epilog=@/epilog")
	c.writeFile("epilog", "#!/bin/sh\nwhile [ -e @/epilog ]; do sleep 1; done\n")
	require.NoError(t, c.submitJob(t.Context(), forOneSecond, "-w", nodeA))
	c.waitForNodeText(nodeA, "COMPLETING")
	c.session.Spec = crus.Spec{Nodes: nodeA, UpgradeStepSize: 1, WorkloadManagerType: "slurm"}
	c.session.DrainTimeout = 10 * time.Second

	require.Regexp(t, `job 10000 is still COMPLETING.*State=DOWN Reason=hung_proc`, c.runUpgradeWantFailed(nodeA))
	require.Zero(t, c.countBoots())

	c.updateNode("State=DOWN Reason=hung_proc")
	c.runUpgrade()
	require.Equal(t, 1, c.countBoots())
	c.requireDrainedFor("hung_proc")
}

func TestRetryOfFailedNode(t *testing.T) {
	c := startCase(t)
	c.updateNode("State=FAIL Reason='upgrading-time-out-wlm-waiting 1234'")

	c.runUpgrade()

	c.requireInService()
}

func TestUnknownNodeInList(t *testing.T) {
	c := startCase(t)

	nodes, err := c.session.WLM.NodeStates(t.Context(), []string{nodeA, "gone7", nodeB})

	require.NoError(t, err)
	require.Empty(t, nodes[1].State)
	require.NotEmpty(t, nodes[2].State)
}

// munged is unreachable while the session is waiting for a job.
func TestMungeRestart(t *testing.T) {
	c := startCase(t)
	c.runJob(nodeA, "[ ! -e "+c.filePath("recovered")+" ]")
	c.running.Go(func() {
		c.waitForNodeText(nodeA, "DRAIN")
		err := os.Rename(c.filePath("munge.socket"), c.filePath("away"))
		c.waitUntil("a call to fail", func() bool { return c.fails.Load() > 0 })
		err = errors.Join(err, os.Rename(c.filePath("away"), c.filePath("munge.socket")))
		c.writeFile("recovered", "")
		assert.NoError(t, err)
	})

	c.runUpgrade()
}

// A checker like NHC keeps a reason that it did not write, so only its exit status shows a failure.
func TestHealthCheckFailsOnNewImage(t *testing.T) {
	c := startCase(t)
	c.session.Health = direct.Shell{Runner: c}.HealthCheckFunc(
		`[ "$NODE" != ` + nodeA + ` ] || { printf 'ERROR: "/scratch" [ro]\n(not mounted)\n'; exit 1; }`)
	c.session.HealthGrace = time.Second

	c.runUpgradeWantFailed(nodeA)
	require.Regexp(t, `\+FAIL.* Reason=.*/scratch ro not mounted`, c.showNode(nodeA))

	c.session.Health = nil
	c.session.Spec = crus.Spec{Nodes: nodeA, UpgradeStepSize: 1, WorkloadManagerType: "slurm"}
	c.runUpgrade()
	c.requireInService()
}
