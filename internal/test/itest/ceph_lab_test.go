package itest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

const cephFSID = "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"

// cephLab is a Ceph cluster on loopback, with three monitors and two in-memory OSDs per host. The
// orchestrator is real, and testdata/remoto simulates its hosts. Hosts are numbered from 1.
type cephLab struct {
	t    *testing.T
	dir  string
	osds []*process
	mons [3]*process
}

func (l *cephLab) filePath(name string) string { return filepath.Join(l.dir, name) }

func startCeph(t *testing.T, hosts int) *cephLab {
	t.Helper()
	began := time.Now()
	l := &cephLab{t: t, dir: t.TempDir(), osds: make([]*process, 2*hosts)}
	require.NoError(t, os.Mkdir(l.filePath("hosts"), 0o700))
	t.Setenv("CEPH_CONF", l.filePath("ceph.conf"))
	t.Setenv("CEPH_HOSTS", l.filePath("hosts"))
	t.Setenv("TMPDIR", l.dir) // cephadm leaves its keys there

	l.linkManagerModules()
	l.writeConfig()
	l.createKeyring()

	for i := 1; i <= 3; i++ {
		id := fmt.Sprintf("ncn-s00%d", i)
		l.runCommand(findProgram(t, "ceph-mon", "ceph-mon"), "--mkfs", "-i", id, "--monmap", l.filePath("monmap"),
			"--keyring", l.filePath("keyring"))
		l.startMonitor(i)
	}
	findProgram(t, "ceph", "ceph-common")
	findProgram(t, "ceph-osd", "ceph-osd")
	startProcess(t, l.filePath("mgr"), findProgram(t, "ceph-mgr", "ceph-mgr"), "-i", "x", "-f")

	l.makeOSDs([]int{1, 2, 3, 4}[:hosts]...)
	l.createHostsAndPool()
	t.Logf("Ceph runs after %v", time.Since(began).Round(time.Second))
	return l
}

// linkManagerModules provides only the required modules, because loading all takes a minute.
func (l *cephLab) linkManagerModules() {
	modules := l.filePath("modules")
	require.NoError(l.t, os.Mkdir(modules, 0o700))
	for _, module := range strings.Fields("balancer cephadm crash devicehealth mgr_module.py mgr_util.py " +
		"orchestrator pg_autoscaler progress rbd_support status telemetry volumes") {
		require.NoError(l.t, os.Symlink("/usr/share/ceph/mgr/"+module, filepath.Join(modules, module)))
	}

	remoto, err := filepath.Abs("testdata/remoto")
	require.NoError(l.t, err)
	require.NoError(l.t, os.Symlink(remoto, filepath.Join(modules, "remoto")))
}

// writeConfig writes ceph.conf and the initial monitor map.
func (l *cephLab) writeConfig() {
	conf := fmt.Sprintf(`[global]
fsid = %[2]s
run dir = %[1]s
log file = %[1]s/$name.log
log to stderr = false
mon cluster log file = %[1]s/cluster.log
pid file = %[1]s/$name.pid
keyring = %[1]s/keyring
mon data = %[1]s/$name
mgr data = %[1]s/$name
osd data = %[1]s/$name
crash dir = %[1]s
public addr = 127.0.0.1
cluster addr = 127.0.0.1
ms bind ipv6 = false
osd pool default pg autoscale mode = off
osd pool default size = 3
mon data avail warn = 1
# A busy machine must not look like a wrong clock or a slow network.
mon clock drift allowed = 10
mon warn on slow ping ratio = 0
mon osd min down reporters = 1
osd heartbeat interval = 1
auth allow insecure global id reclaim = false
mgr initial modules = cephadm
mgr module path = %[1]s/modules
osd objectstore = memstore
`, l.dir, cephFSID)
	for i := range l.osds {
		conf += fmt.Sprintf("[osd.%d]\ncrush location = root=default host=ncn-s00%d\n", i, i/2+1)
	}

	monmap := []string{"--create", "--fsid", cephFSID}
	var mons []string
	for i := 1; i <= 3; i++ {
		mons = append(mons, "v2:127.0.0.1:"+freePort(l.t, "tcp"))
		monmap = append(monmap, "--addv", fmt.Sprintf("ncn-s00%d", i), "["+mons[i-1]+"]")
	}
	l.runCommand(findProgram(l.t, "monmaptool", "ceph-mon"), append(monmap, l.filePath("monmap"))...)

	conf = strings.Replace(conf, "[global]\n", "[global]\nmon host = "+strings.Join(mons, " ")+"\n", 1)
	require.NoError(l.t, os.WriteFile(l.filePath("ceph.conf"), []byte(conf), 0o600))
}

func (l *cephLab) createKeyring() {
	l.runCommand("ceph-authtool", "--create-keyring", l.filePath("keyring"), "--gen-key", "-n", "mon.",
		"--cap", "mon", "allow *")
	for _, name := range []string{"client.admin", "mgr.x"} {
		l.runCommand("ceph-authtool", l.filePath("keyring"), "--gen-key", "-n", name, "--cap", "mon", "allow *",
			"--cap", "osd", "allow *", "--cap", "mgr", "allow *", "--cap", "mds", "allow *")
	}
	for i := range l.osds {
		l.runCommand("ceph-authtool", l.filePath("keyring"), "--gen-key", "-n", fmt.Sprintf("osd.%d", i),
			"--cap", "mon", "allow profile osd", "--cap", "osd", "allow *", "--cap", "mgr", "allow profile osd")
	}
}

// osdsOf returns the IDs of a host's OSDs.
func osdsOf(host int) []int { return []int{2*host - 2, 2*host - 1} }

// hostNumber returns 3 for ncn-s003.
func hostNumber(name string) int { return int(name[len(name)-1] - '0') }

// makeOSDs creates and starts the OSDs of the given hosts.
func (l *cephLab) makeOSDs(hosts ...int) {
	var osds []int
	for _, host := range hosts {
		osds = append(osds, osdsOf(host)...)
	}

	var create strings.Builder
	for _, i := range osds {
		fmt.Fprintf(&create, "osd new %s %d\n", osdUUID(i), i)
	}
	batch := exec.CommandContext(l.t.Context(), "ceph") // separate commands would take a second each
	batch.Stdin = strings.NewReader(create.String())
	out, err := batch.CombinedOutput()
	require.NoError(l.t, err, "%s", out)
	l.mustRunCeph("auth", "import", "-i", l.filePath("keyring"))

	var all sync.WaitGroup
	for _, i := range osds {
		data := l.filePath(fmt.Sprintf("osd.%d", i))
		require.NoError(l.t, errors.Join(os.RemoveAll(data), os.Mkdir(data, 0o700)))
		all.Go(func() {
			mkfs := exec.CommandContext(l.t.Context(), "ceph-osd", "-i", fmt.Sprint(i), "--mkfs",
				"--osd-uuid", osdUUID(i))
			if out, err := mkfs.CombinedOutput(); err != nil {
				l.t.Errorf("%v: %s", err, out)
			}
		})
	}
	all.Wait()

	for _, host := range hosts {
		l.startOSDs(host)
	}
}

func osdUUID(osd int) string { return fmt.Sprintf("00000000-0000-4000-8000-%012d", osd) }

// createHostsAndPool gives the cluster its hosts, and a pool with three copies.
func (l *cephLab) createHostsAndPool() {
	for i := 1; i <= len(l.osds)/2; i++ {
		var daemons []string
		names := []string{
			fmt.Sprintf("mon.ncn-s00%d", i), fmt.Sprintf("osd.%d", 2*i-2), fmt.Sprintf("osd.%d", 2*i-1),
		}
		for _, name := range names {
			daemons = append(daemons,
				fmt.Sprintf(`{"style": "cephadm:v1", "name": %q, "fsid": %q, "state": "running", "version": "16.2.15",
				"container_id": "0f2a7c1d9e44", "container_image_id": "4a5b6c7d8e9f"}`, name, cephFSID))
		}
		require.NoError(l.t, os.WriteFile(l.filePath(fmt.Sprintf("hosts/10.252.1.%d", i)),
			[]byte("["+strings.Join(daemons, ",")+"]"), 0o600))
	}

	waitForCeph(l.t, "the orchestrator", func() bool {
		_, _, status := l.runCeph("orch", "set", "backend", "cephadm")
		return status == 0
	})
	l.mustRunCeph("config", "set", "mgr", "mgr/cephadm/warn_on_stray_hosts", "false")
	l.mustRunCeph("config", "set", "mgr", "mgr/cephadm/warn_on_stray_daemons", "false")
	l.mustRunCeph("cephadm", "generate-key")
	for i := 1; i <= len(l.osds)/2; i++ {
		l.mustRunCeph("orch", "host", "add", fmt.Sprintf("ncn-s00%d", i))
	}

	l.mustRunCeph("osd", "pool", "create", "data", "16", "16")
	l.mustRunCeph("osd", "pool", "application", "enable", "data", "rbd")
	l.waitHealthy()
}

func (l *cephLab) waitHealthy() {
	l.t.Helper()
	waitForCeph(l.t, "Ceph to be healthy", func() bool {
		out, _, _ := l.runCeph("health")
		return out == "HEALTH_OK\n"
	})
}

func waitForCeph(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(5 * time.Minute); !holds(); time.Sleep(200 * time.Millisecond) {
		require.Less(t, time.Now(), end, what)
	}
}

func (l *cephLab) runCommand(name string, args ...string) string {
	l.t.Helper()
	out, err := exec.CommandContext(l.t.Context(), name, args...).CombinedOutput()
	require.NoError(l.t, err, "%s %s: %s", name, args, out)
	return string(out)
}

// runCeph runs the ceph command as the administrator.
func (l *cephLab) runCeph(args ...string) (stdout, stderr string, status int) {
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(l.t.Context(), "ceph", args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	_ = cmd.Run()
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

func (l *cephLab) mustRunCeph(args ...string) string {
	l.t.Helper()
	out, errs, status := l.runCeph(args...)
	require.Zero(l.t, status, "ceph %s: %s", args, errs)
	return out
}

func (l *cephLab) startMonitor(host int) {
	id := fmt.Sprintf("ncn-s00%d", host)
	l.mons[host-1] = startProcess(l.t, l.filePath(id), "ceph-mon", "-i", id, "-f")
}

func (l *cephLab) startOSDs(host int) {
	for _, i := range osdsOf(host) {
		l.osds[i] = startProcess(l.t, l.filePath(fmt.Sprintf("osd.%d.out", i)), "ceph-osd", "-i", fmt.Sprint(i), "-f")
	}
}

// takeHostDown stops the daemons of a host, and waits until Ceph reports them as down.
func (l *cephLab) takeHostDown(host int) {
	l.stopDaemons(host)
	waitForCeph(l.t, "the daemons to be seen down", func() bool {
		health, _, _ := l.runCeph("health")
		return strings.Contains(health, "mons down") && strings.Count(l.mustRunCeph("osd", "dump"), " down ") == 2
	})
}

func (l *cephLab) stopDaemons(host int) {
	for _, i := range osdsOf(host) {
		l.osds[i].stop(l.t)
	}
	l.mons[host-1].stop(l.t)
}

func (l *cephLab) bringHostUp(host int) {
	l.startMonitor(host)
	l.startOSDs(host)
	l.waitHealthy()
}

// Run implements lifecycle.Runner.
func (l *cephLab) Run(ctx context.Context, _ lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	cmd := exec.CommandContext(ctx, "sh", "-c", c.Script)
	var stdout, stderr bytes.Buffer
	cmd.Stdin = strings.NewReader(strings.Join(c.Args, "\n") + "\n")
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr

	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		err = &lifecycle.ExitError{Command: c.Name, Status: exit.ExitCode(), Stderr: stderr.String()}
	}
	return lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}, err
}
