package clustertest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPatchRunCost compares the built-in action patch at the site examples/patch-run with
// testdata/patch-play.yaml, which calls the same scripts. Each installs one empty package on the
// same five hosts, and reboots two of them. Real updates would add the same work to both.
//
// ncnctl has its default settings, so it watches each host's services for a minute. The play runs
// once without that minute, and once with it. CPU time comes from cgroups. It includes ssh's
// background processes on the controller, and apt, the boots and the idle time on the hosts.
func TestPatchRunCost(t *testing.T) {
	if !strings.HasPrefix(filepath.Base(*images), "standalone-tools-") {
		t.Skip("needs guest images; see `make -C internal/test help`")
	}
	f := startWebPool(t).startFleet(t)
	f.writeExampleSite(t)
	f.installPlay(t)
	for _, g := range f.hosts {
		f.writeGuestFiles(t, g, map[string]string{"etc/ssh/sshrc": "echo >>/home/ops/commands\n"})
	}

	// ncnctl goes first, and so gets the cold caches.
	own := f.measureRun(t, "ncnctl", *ncnctl+" --verbose "+readPatchCommand(t, "bench")+confirmFleet)
	require.DirExists(t, f.filePath("host1/var/lib/lifecycle/actions/patch.install"), "the built-in action has run")
	idleLoad := f.measureIdleLoad(t)
	t.Logf("patch run: ncnctl: %s", own)
	t.Logf("patch run: idle hosts use %.3f s CPU per second", idleLoad)

	for _, play := range []struct{ name, flags string }{{"play", ""}, {"waiting-play", "-e watch_seconds=60"}} {
		ansible := f.measureRun(t, play.name, newPlayCommand(play.name, play.flags))

		t.Logf("patch run: %s: %s", play.name, ansible)
		t.Logf("patch run: ncnctl needs %.2f of the %s's CPU time (goal: 0.75), or %.2f without the idle load",
			own.cpuAbove(0)/ansible.cpuAbove(0), play.name, own.cpuAbove(idleLoad)/ansible.cpuAbove(idleLoad))
	}
}

// newPlayCommand returns the command that runs the play. Its mounts are private, which keeps them
// away from the cleanup of the directory. Each name has its own SSH connections, so that no play
// charges them to the cgroup of an earlier one.
func newPlayCommand(name, flags string) string {
	return `unshare --mount sh -ec 'mount --rbind /dev lb/dev; mount -t proc proc lb/proc
		exec chroot lb env -C /play HOME=/root LC_ALL=C.UTF-8 PATH=/usr/local/sbin:$PATH \
			ANSIBLE_SSH_CONTROL_PATH_DIR=/root/` + name + ` ansible-playbook play.yaml ` + flags + `'`
}

// measureIdleLoad returns the CPU seconds per second that the hosts use without a patch run.
func (f *fleet) measureIdleLoad(t *testing.T) float64 {
	const period = 30 * time.Second
	cgroups := findOwnCgroup(t, f.cluster)
	before, _ := f.readHostCounters(t, cgroups)
	time.Sleep(period)
	after, _ := f.readHostCounters(t, cgroups)
	return (after - before).Seconds() / period.Seconds()
}

type runCost struct {
	controller, hosts time.Duration // CPU time
	commands          int
	elapsed           time.Duration
}

// cpuAbove returns the CPU seconds of the run, less those of a constant load.
func (c runCost) cpuAbove(load float64) float64 {
	return (c.controller + c.hosts).Seconds() - load*c.elapsed.Seconds()
}

func (c runCost) String() string {
	return fmt.Sprintf("%.1f s CPU on the controller, %.1f s on the hosts, %d SSH commands, %.0f s elapsed",
		c.controller.Seconds(), c.hosts.Seconds(), c.commands, c.elapsed.Seconds())
}

// installPlay sets up Ansible in HAProxy's file system, where the admin socket is.
func (f *fleet) installPlay(t *testing.T) {
	inventory := "[db]\n"
	for _, name := range []string{"pg1", "pg2"} {
		inventory += name + " ansible_host=" + f.hosts[name].Addr + "\n"
	}
	inventory += "[web]\n"
	for _, g := range f.guests {
		inventory += g.Name + " ansible_host=" + g.Addr + "\n"
	}

	const dir = balancerRoot + "/play/"
	f.writeFile(t, dir+"inventory", inventory)
	f.writeFile(t, dir+"play.yaml", readFile(t, "testdata/patch-play.yaml"))
	f.writeFile(t, dir+"ansible.cfg", readFile(t, "testdata/ansible.cfg"))
	f.runProgram(t, "", "cp", "id", "known_hosts", "freezes", dir)
	f.runProgram(t, "", "cp", "/usr/local/sbin/alertmanager-hook", "/usr/local/sbin/no-freeze",
		balancerRoot+"/usr/local/sbin")
}

// measureRun runs a shell command that must patch the whole fleet.
func (f *fleet) measureRun(t *testing.T, name, command string) (cost runCost) {
	runOrStop(t, name, func(t *testing.T) {
		f.publishUpdate(t, "pg1", "host2")
		listReboots := f.trackAllReboots(t)
		cgroups := findOwnCgroup(t, f.cluster)
		controller := filepath.Join(cgroups, name)
		require.NoError(t, os.Mkdir(controller, 0o755))
		hostsBefore, commandsBefore := f.readHostCounters(t, cgroups)
		began := time.Now()

		f.waitForSuccess(t, f.startProcess(t, "sh", "-ec", "echo $$ >"+controller+"/cgroup.procs; exec "+command))

		hosts, commands := f.readHostCounters(t, cgroups)
		cost = runCost{readCPUTime(t, controller), hosts - hostsBefore, commands - commandsBefore, time.Since(began)}
		require.Equal(t, []string{"pg1", "pg2", "host1", "host2", "host3"}, f.listPatchRuns(t))
		require.Len(t, f.listUpdated(t), 5)
		require.Equal(t, []string{"host2", "pg1"}, listReboots())
		require.Equal(t, []string{"host1", "host2", "host3"}, f.listServing(t))
		require.Empty(t, f.listSilences(t, "ncnctl"))
	})
	return cost
}

// findOwnCgroup returns the directory that cgroup.sh has created for the test.
func findOwnCgroup(t *testing.T, c *cluster) string {
	return strings.TrimSpace(c.runProgram(t, "", "sh", "-ec",
		`echo "$(findmnt -t cgroup2 -nfo TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)"`))
}

// readHostCounters returns the CPU time and the SSH commands of all hosts so far. worker.sh keeps
// a cgroup for each boot.
func (f *fleet) readHostCounters(t *testing.T, cgroups string) (cpu time.Duration, commands int) {
	for name := range f.hosts {
		boots, err := filepath.Glob(filepath.Join(cgroups, name+"-*"))
		require.NoError(t, err)
		require.NotEmpty(t, boots)
		for _, boot := range boots {
			cpu += readCPUTime(t, boot)
		}
		commands += len(readFile(t, f.filePath(name+"/home/ops/commands")))
	}
	return cpu, commands
}

func readCPUTime(t *testing.T, cgroup string) time.Duration {
	found := regexp.MustCompile(`usage_usec (\d+)`).FindStringSubmatch(readFile(t, cgroup+"/cpu.stat"))
	require.NotNil(t, found)
	microseconds, err := strconv.Atoi(found[1])
	require.NoError(t, err)
	return time.Duration(microseconds) * time.Microsecond
}
