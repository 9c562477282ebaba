package itest_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// slurmPorts counts the ports of all labs. They are below those of outgoing connections, which
// could take the port of a slurmd while it is off.
var slurmPorts atomic.Int32

func nextSlurmPort() int32 { return 12_000 + slurmPorts.Add(1) }

// slurmLab is a slurmctld with a slurmd for each node, all on this machine, with Slurm's defaults
// where they work here. The lab is a slurm.Runner and a crus.Boot: a slurmd that is started
// with -b says that its machine has just booted.
type slurmLab struct {
	t      *testing.T
	dir    string
	conf   string
	ctld   *process
	starts int               // how often slurmctld has been started
	names  map[string]string // Slurm's names by xname, where they differ
	calls  atomic.Int64      // of scontrol and squeue
	fails  atomic.Int64      // calls that have failed

	bootTime  time.Duration
	broken    string            // a node that does not come back
	beforeOff func(node string) // while a reboot can still be withdrawn
	whileOff  func(node string)

	mu       sync.Mutex
	slurmds  map[string]*process
	statuses map[string]crus.BootState // by request and node
	boots    int
	killed   []string // jobs that were on a node when it was turned off
	running  sync.WaitGroup
}

// startSlurm starts a lab, and waits for its nodes. In the lines for slurm.conf, @ is the lab's
// directory.
func startSlurm(t *testing.T, names []string, lines ...string) *slurmLab {
	t.Helper()
	for _, name := range names {
		lines = append(lines, fmt.Sprintf("NodeName=%s NodeHostname=localhost NodeAddr=127.0.0.1 Port=%d CPUs=1 "+
			"RealMemory=100", name, nextSlurmPort()))
	}
	l := startSlurmctld(t, lines...)

	for _, name := range names {
		require.NoError(t, os.Mkdir(l.filePath(name), 0o700))
		l.startNode(name)
	}
	l.running.Go(func() { l.serveRebootProgram(names) })
	t.Cleanup(l.running.Wait)

	for _, name := range names {
		l.waitForNodeText(name, "State=IDLE ")
	}
	return l
}

// startSlurmctld starts a slurmctld whose nodes do not run. Later lines replace earlier ones.
func startSlurmctld(t *testing.T, lines ...string) *slurmLab {
	t.Helper()
	dir, err := os.MkdirTemp("", "slurm") // short enough for sockets
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	l := &slurmLab{
		t: t, dir: dir, names: map[string]string{}, slurmds: map[string]*process{},
		statuses: map[string]crus.BootState{}, bootTime: 3 * time.Second,
	}

	require.NoError(t, os.Mkdir(l.filePath("jobs"), 0o700))
	l.writeFile("munge.key", rand.Text()+rand.Text())
	l.writeFile("cgroup.conf", "CgroupPlugin=autodetect\n")
	l.writeHookPrograms()
	l.conf = newSlurmConf(lines)

	startProcess(t, l.filePath("munged.log"), findProgram(t, "munged", "munge"), "--foreground", "--force",
		"--key-file="+l.filePath("munge.key"), "--socket="+l.filePath("munge.socket"),
		"--pid-file="+l.filePath("munged.pid"), "--seed-file="+l.filePath("munge.seed"))
	l.waitUntil("munged", func() bool { _, err := os.Stat(l.filePath("munge.socket")); return err == nil })
	l.restartController()
	return l
}

// writeHookPrograms writes the scripts for RebootProgram, ResumeProgram and Epilog.
func (l *slurmLab) writeHookPrograms() {
	// Slurm 26.05 does not give slurmd's environment to the RebootProgram.
	l.writeFile("reboot", `#!/bin/sh
p=$$
for i in 1 2 3 4; do
	[ -z "$LAB_NODE" ] || break
	p=$(sed -n 's/^PPid:\s*//p' /proc/$p/status)
	LAB_NODE=$(tr '\0' '\n' </proc/$p/environ | sed -n 's/^LAB_NODE=//p')
done
touch @/reboot.$LAB_NODE
`)
	l.writeFile("resume", "#!/bin/sh\ntouch @/woken\n")
	l.writeFile("epilog", "#!/bin/sh\nf=@/jobs/$SLURMD_NODENAME.epilog\necho $$ >$f\nsleep 8\nrm $f\n")
}

const slurmDefaults = `
	ClusterName=itest SlurmctldHost=localhost(127.0.0.1) SlurmctldPort=%d SlurmUser=root
	AuthInfo=socket=@/munge.socket StateSaveLocation=@ SlurmdSpoolDir=@/%%n
	SlurmctldPidFile=@/slurmctld.pid SlurmdPidFile=@/%%n.pid
	ProctrackType=proctrack/linuxproc MpiDefault=none MailProg=/bin/true
	RebootProgram=@/reboot SlurmdParameters=config_overrides
	SelectType=select/cons_tres SelectTypeParameters=CR_Core
	SchedulerParameters=sched_interval=1,batch_sched_delay=0`

// newSlurmConf merges lines into the defaults. A line with an empty value removes the setting.
func newSlurmConf(lines []string) string {
	var conf []string
	defaults := strings.Fields(fmt.Sprintf(slurmDefaults, nextSlurmPort()))
	byKey := map[string]string{"PartitionName": "PartitionName=batch Nodes=ALL Default=YES"}
	for _, line := range append(defaults, lines...) {
		key, value, _ := strings.Cut(line, "=")
		switch {
		case key == "NodeName": // may be repeated
			conf = append(conf, line)
		case value == "":
			delete(byKey, key)
		default:
			byKey[key] = line
		}
	}

	for _, line := range byKey {
		conf = append(conf, line)
	}
	return strings.Join(conf, "\n") + "\n"
}

func (l *slurmLab) filePath(name string) string { return filepath.Join(l.dir, name) }

func (l *slurmLab) writeFile(name, text string) {
	require.NoError(l.t, os.WriteFile(l.filePath(name)+".new", []byte(strings.ReplaceAll(text, "@", l.dir)), 0o700))
	require.NoError(l.t, os.Rename(l.filePath(name)+".new", l.filePath(name)))
}

// waitUntil polls slowly and with a long timeout, because many labs start at once.
func (l *slurmLab) waitUntil(what string, holds func() bool) {
	require.Eventually(l.t, holds, 2*time.Minute, 300*time.Millisecond, what)
}

// restartController kills slurmctld, and starts it with a new range of job IDs. Otherwise it would
// reuse the most recent IDs, which slurmd rejects.
func (l *slurmLab) restartController() {
	if l.ctld != nil {
		_ = l.ctld.cmd.Process.Kill()
		<-l.ctld.ended
	}

	l.starts++
	l.writeFile("slurm.conf", fmt.Sprintf("%sFirstJobId=%d\n", l.conf, l.starts*10_000))
	l.ctld = startProcess(l.t, l.filePath("slurmctld.log"), findProgram(l.t, "slurmctld", "slurmctld"), "-D", "-f",
		l.filePath("slurm.conf"))
}

func (l *slurmLab) startNode(name string, flags ...string) {
	args := append([]string{
		"LAB_NODE=" + name, findProgram(l.t, "slurmd", "slurmd"), "-D", "-N", name, "-f", l.filePath("slurm.conf"),
	}, flags...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slurmds[name] = startProcess(l.t, l.filePath(name+".log"), "env", args...)
}

func (l *slurmLab) newCommand(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = l.dir
	cmd.Env = append(os.Environ(), "SLURM_CONF="+l.filePath("slurm.conf"))
	return cmd
}

// runShell runs an administrator's command, which must succeed.
func (l *slurmLab) runShell(script string) {
	if out, err := l.newCommand(l.t.Context(), "sh", "-c", script).CombinedOutput(); err != nil {
		l.t.Errorf("%s: %v: %s", script, err, out)
	}
}

func (l *slurmLab) showNode(node string) string {
	out, _ := l.newCommand(l.t.Context(), "scontrol", "-a", "-o", "show", "node", node).Output()
	return string(out)
}

func (l *slurmLab) waitForNodeText(node, text string) {
	l.waitUntil(node+" "+text, func() bool { return strings.Contains(l.showNode(node), text) })
}

// Run implements slurm.Runner.
func (l *slurmLab) Run(ctx context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	l.calls.Add(1)
	cmd := l.newCommand(ctx, "sh", "-c", c.Script)
	var stderr strings.Builder
	cmd.Stdin = strings.NewReader(strings.Join(c.Args, "\n") + "\n")
	cmd.Stdout = c.Stdout
	cmd.Stderr = &stderr

	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		l.fails.Add(1)
		err = &lifecycle.ExitError{Command: c.Name, Status: exit.ExitCode(), Stderr: stderr.String()}
	}
	return lifecycle.Result{}, err
}

// submitJob queues a job that sleeps a second at a time while a shell condition holds. The job also
// ends when the test does. While the job runs, a file says where.
func (l *slurmLab) submitJob(ctx context.Context, condition string, flags ...string) error {
	cmd := l.newCommand(ctx, "sbatch", append([]string{"-p", "batch", "-o", "/dev/null"}, flags...)...)
	cmd.Stdin = strings.NewReader(fmt.Sprintf(`#!/bin/sh
f=%[1]s/jobs/$SLURMD_NODENAME.$SLURM_JOB_ID
echo $$ >$f
while %[2]s; do [ -f $f ] || exit; sleep 1; done
rm $f
echo >>%[1]s/done
`, l.dir, condition))
	return cmd.Run()
}

// Conditions for submitJob.
const (
	forOneSecond  = `[ $((n += 1)) -le 1 ]`
	untilCanceled = `true`
	// The job outlasts the drain by five seconds, in which a wrong reboot would kill it.
	pastTheDrain = `! scontrol show node $SLURMD_NODENAME | grep -q DRAIN || [ $((n += 1)) -le 5 ]`
)

// runJob submits a job, and waits until it is running on the node.
func (l *slurmLab) runJob(node, condition string) {
	require.NoError(l.t, l.submitJob(l.t.Context(), condition, "-w", node))
	l.waitUntil("a job on "+node, func() bool { return len(l.jobsOn(node)) > 0 })
}

func (l *slurmLab) countFinishedJobs() int {
	done, _ := os.ReadFile(l.filePath("done"))
	return len(done)
}

// cancelJobs cancels all jobs, and waits until their processes on the node have exited.
func (l *slurmLab) cancelJobs(node string) {
	l.runShell("scancel -u root")
	l.waitUntil("the end of the jobs", func() bool { return len(l.jobsOn(node)) == 0 })
}

// jobsOn returns the jobs whose processes exist on a node.
func (l *slurmLab) jobsOn(name string) (jobs []string) {
	files, _ := filepath.Glob(l.filePath("jobs/" + name + ".*"))
	for _, f := range files {
		pid, err := os.ReadFile(f)
		if err != nil {
			continue
		}
		if _, err := os.Stat("/proc/" + strings.TrimSpace(string(pid))); err == nil {
			jobs = append(jobs, filepath.Base(f))
		}
	}
	return jobs
}

func (l *slurmLab) rebootNode(name string) {
	l.mu.Lock()
	l.killed = append(l.killed, l.jobsOn(name)...)
	l.boots++
	slurmd := l.slurmds[name]
	l.mu.Unlock()

	_ = slurmd.cmd.Process.Kill()
	<-slurmd.ended
	if l.whileOff != nil {
		l.whileOff(name)
	}

	time.Sleep(l.bootTime)
	if name != l.broken && l.t.Context().Err() == nil {
		l.startNode(name, "-b")
	}
}

func (l *slurmLab) countBoots() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.boots
}

// serveRebootProgram reboots the nodes on which Slurm has run its RebootProgram.
func (l *slurmLab) serveRebootProgram(names []string) {
	for ; l.t.Context().Err() == nil; time.Sleep(200 * time.Millisecond) {
		for _, name := range names {
			if os.Remove(l.filePath("reboot."+name)) == nil {
				l.running.Go(func() { l.rebootNode(name) })
			}
		}
	}
}

// Traits implements crus.Boot.
func (l *slurmLab) Traits() crus.BootTraits { return crus.BootTraits{PowersOn: true} }

// CheckCanBoot implements crus.Boot.
func (l *slurmLab) CheckCanBoot(context.Context, string, []string) error { return nil }

// changeStatus is a compare-and-swap of a boot's status.
func (l *slurmLab) changeStatus(key string, from, to crus.BootState) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.statuses[key] != from {
		return false
	}
	l.statuses[key] = to
	return true
}

// kernelToBootEnd is the time from the kernel's start to the end of a boot, which "slurmd -b" alone
// would make zero. slurmctld computes a boot time from whole seconds, so a node that is resumed in
// the second of its boot can look as if it had booted again, and goes DOWN.
const kernelToBootEnd = 2 * time.Second

// Start implements crus.Boot.
func (l *slurmLab) Start(_ context.Context, id, _ string, nodes []string) error {
	for _, node := range nodes {
		l.changeStatus(id+node, crus.BootNone, crus.BootRunning)
		l.running.Go(func() {
			if l.beforeOff != nil {
				l.beforeOff(node)
			}
			if l.changeStatus(id+node, crus.BootRunning, crus.BootRunning) { // not withdrawn
				l.rebootNode(cmp.Or(l.names[node], node))
				time.Sleep(kernelToBootEnd)
				l.changeStatus(id+node, crus.BootRunning, crus.BootDone)
			}
		})
	}
	return nil
}

// Status implements crus.Boot.
func (l *slurmLab) Status(_ context.Context, id string, nodes []string) (all []crus.BootStatus, _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, node := range nodes {
		all = append(all, crus.BootStatus{State: l.statuses[id+node]})
	}
	return all, nil
}

// Cancel implements crus.Boot.
func (l *slurmLab) Cancel(_ context.Context, id string, nodes []string) error {
	for _, node := range nodes {
		l.changeStatus(id+node, crus.BootRunning, crus.BootFailed)
	}
	return nil
}
