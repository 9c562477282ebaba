package itest_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// cephLab is a Ceph cluster on loopback: some storage nodes with two OSDs each, which keep their
// data in memory, and three monitors. Its orchestrator is the real one, and its hosts are played
// (testdata/remoto).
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
	modules := l.filePath("modules")
	require.NoError(t, os.Mkdir(modules, 0o700))
	require.NoError(t, os.Mkdir(l.filePath("hosts"), 0o700))
	t.Setenv("CEPH_CONF", l.filePath("ceph.conf"))
	t.Setenv("CEPH_HOSTS", l.filePath("hosts"))
	t.Setenv("TMPDIR", l.dir) // cephadm leaves its keys there
	for _, module := range strings.Fields("balancer cephadm crash devicehealth mgr_module.py mgr_util.py " +
		"orchestrator pg_autoscaler progress rbd_support status telemetry volumes") {
		// all would take a minute to load
		require.NoError(t, os.Symlink("/usr/share/ceph/mgr/"+module, filepath.Join(modules, module)))
	}
	remoto, err := filepath.Abs("testdata/remoto")
	require.NoError(t, err)
	require.NoError(t, os.Symlink(remoto, filepath.Join(modules, "remoto")))
	const fsid = "8f54f12c-5fe1-4f4e-9cb0-8102f2134aee"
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
`, l.dir, fsid)
	for i := range l.osds {
		conf += fmt.Sprintf("[osd.%d]\ncrush location = root=default host=ncn-s00%d\n", i, i/2+1)
	}
	monmap := []string{"--create", "--fsid", fsid}
	var mons []string
	for i := 1; i <= 3; i++ {
		mons = append(mons, "v2:127.0.0.1:"+freePort(t, "tcp"))
		monmap = append(monmap, "--addv", fmt.Sprintf("ncn-s00%d", i), "["+mons[i-1]+"]")
	}
	l.runCommand(findProgram(t, "monmaptool", "ceph-mon"), append(monmap, l.filePath("monmap"))...)
	conf = strings.Replace(conf, "[global]\n", "[global]\nmon host = "+strings.Join(mons, " ")+"\n", 1)
	require.NoError(t, os.WriteFile(l.filePath("ceph.conf"), []byte(conf), 0o600))
	l.runCommand("ceph-authtool", "--create-keyring", l.filePath("keyring"), "--gen-key", "-n", "mon.", "--cap",
		"mon", "allow *")
	for _, name := range []string{"client.admin", "mgr.x"} {
		l.runCommand("ceph-authtool", l.filePath("keyring"), "--gen-key", "-n", name, "--cap", "mon", "allow *",
			"--cap", "osd", "allow *", "--cap", "mgr", "allow *", "--cap", "mds", "allow *")
	}
	for i := range l.osds {
		l.runCommand("ceph-authtool", l.filePath("keyring"), "--gen-key", "-n", fmt.Sprintf("osd.%d", i), "--cap",
			"mon", "allow profile osd", "--cap", "osd", "allow *", "--cap", "mgr", "allow profile osd")
	}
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
	l.createHostsAndPool(fsid)
	t.Logf("Ceph runs after %v", time.Since(began).Round(time.Second))
	return l
}

// makeOSDs makes the OSDs of hosts, and starts them.
func (l *cephLab) makeOSDs(hosts ...int) {
	var osds []int
	var create strings.Builder
	for _, host := range hosts {
		osds = append(osds, 2*host-2, 2*host-1)
	}
	for _, i := range osds {
		fmt.Fprintf(&create, "osd new %s %d\n", osdUUID(i), i)
	}
	several := exec.CommandContext(l.t.Context(), "ceph") // each command by itself takes a second
	several.Stdin = strings.NewReader(create.String())
	out, err := several.CombinedOutput()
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
func (l *cephLab) createHostsAndPool(fsid string) {
	for i := 1; i <= len(l.osds)/2; i++ {
		var daemons []string
		for _, name := range []string{
			fmt.Sprintf("mon.ncn-s00%d", i), fmt.Sprintf("osd.%d", 2*i-2), fmt.Sprintf("osd.%d", 2*i-1),
		} {
			daemons = append(daemons,
				fmt.Sprintf(`{"style": "cephadm:v1", "name": %q, "fsid": %q, "state": "running", "version": "16.2.15",
				"container_id": "0f2a7c1d9e44", "container_image_id": "4a5b6c7d8e9f"}`, name, fsid))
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

// waitHealthy waits until Ceph is.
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

// runCeph runs a command of the administrator.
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
	for _, i := range []int{2*host - 2, 2*host - 1} {
		l.osds[i] = startProcess(l.t, l.filePath(fmt.Sprintf("osd.%d.out", i)), "ceph-osd", "-i", fmt.Sprint(i), "-f")
	}
}

// takeHostDown ends the daemons of a host, and bringHostUp starts them.
func (l *cephLab) takeHostDown(host int) {
	l.stopDaemons(host)
	waitForCeph(l.t, "the daemons to be seen down", func() bool {
		health, _, _ := l.runCeph("health")
		return strings.Contains(health, "mons down") && strings.Count(l.mustRunCeph("osd", "dump"), " down ") == 2
	})
}

func (l *cephLab) stopDaemons(host int) {
	for _, i := range []int{2*host - 2, 2*host - 1} {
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
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(strings.Join(c.Args, "\n")+"\n"), &stdout, &stderr
	err := cmd.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		err = &lifecycle.ExitError{Command: c.Name, Status: exit.ExitCode(), Stderr: stderr.String()}
	}
	return lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}, err
}

// cephNodes are the nodes of a fake cluster whose Ceph is a real one: the scripts that ask or
// change Ceph run there, too.
type cephNodes struct {
	lifecycle.Runner
	l *cephLab
}

// Run implements lifecycle.Runner.
func (n cephNodes) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	out, err := n.Runner.Run(ctx, node, c)
	if err != nil {
		return out, err
	}
	switch c.Name {
	case "ncn.ceph-service":
		n.l.stopDaemons(int(node.Name[len(node.Name)-1] - '0'))
	case "ncn.ceph-status", "ncn.ceph-noout", "ncn.ceph-osds", "ncn.ceph-empty", "ncn.ceph-osd", "ncn.ceph-return",
		"ncn.ceph-groups", "ncn.ceph-starts":
		out, err = n.l.Run(ctx, node, c)
	}
	if c.Name == "ncn.ceph-return" && err == nil { // what the orchestrator would do on the node
		host := int(c.Args[0][len(c.Args[0])-1] - '0')
		n.l.startMonitor(host)
		if osds := n.l.mustRunCeph("osd", "ls-tree", c.Args[0]); osds == "" {
			n.l.makeOSDs(host)
		} else {
			n.l.startOSDs(host)
		}
	}
	return out, err
}

// Storage nodes are upgraded, and rebuilt with new OSDs, while a real Ceph is asked. The nodes
// themselves are fakes.
func TestCeph(t *testing.T) {
	level.SkipUnlessFull(t, "starts a Ceph cluster")

	l := startCeph(t, 4)
	w := fakes.New(fakes.Layout{
		Release: fakes.CSM12, Masters: 1, Storage: 4, POST: time.Millisecond, Boot: 4 * time.Millisecond,
		Erase: time.Millisecond, PowerDelay: time.Millisecond,
	})
	site := w.Site()
	exec := site.Exec
	site.Exec, site.PollInterval, site.SettleTime = cephNodes{
		exec, l,
	}, 50*time.Millisecond, time.Millisecond
	site.Observer = func(e lifecycle.Event) { t.Log(e.Time.Format(time.TimeOnly), e.Type, e.Step, e.Detail) }
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()

	restarted, other := l.readStarts("ncn-s002"), l.readStarts("ncn-s003")
	require.Len(t, other, 2)
	require.Empty(t, l.readStarts("ncn-s009"))
	require.NoError(t, ncn.Rebuild(ctx, site.Host("ncn-s002"), ncn.Storage))
	require.Greater(t, slices.Min(l.readStarts("ncn-s002")), slices.Max(restarted))
	kept := readOSDUUID(l, "osd.2 ")
	require.NoError(t, ncn.Rebuild(ctx, site.Host("ncn-s001"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "test")))
	require.Equal(t, kept, readOSDUUID(l, "osd.2 "))
	l.waitHealthy() // the manager reports the peering of the new OSDs seconds late
	require.Empty(t, w.Check())

	l.takeHostDown(3)
	reboot := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-s001"}}
	preview, err := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, reboot)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(preview.Job.Hosts[0].Steps), "host ncn-s003 (root=default) (2 osds) is down")
	l.mustRunCeph("osd", "out", "4", "5") // as Ceph does after ten minutes
	require.Equal(t, other, l.readStarts("ncn-s003"), "an OSD that is down and out keeps its epoch")
	err = ncn.Rebuild(ctx, site.Host("ncn-s001"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "test"))
	require.ErrorContains(t, err, "has 3 copies on as many nodes, and 2 other nodes")
}

// readStarts returns the epochs in which the OSDs of a host came up, as ncn reads them.
func (l *cephLab) readStarts(host string) (epochs []int) {
	command := lifecycle.Command{Script: ncn.Scripts()["ncn.ceph-starts"], Args: []string{host}}
	out, err := l.Run(l.t.Context(), lifecycle.Node{}, command)
	require.NoError(l.t, err)
	osds, osdMap, _ := strings.Cut(string(out.Stdout), "\n")
	for _, osd := range strings.Fields(osds)[1:] {
		match := regexp.MustCompile(`(?m)^osd\.` + osd + ` .* up_from (\d+) `).FindStringSubmatch(osdMap)
		require.NotNil(l.t, match, osdMap)
		epoch, _ := strconv.Atoi(match[1])
		epochs = append(epochs, epoch)
	}
	return epochs
}

// readOSDUUID returns the UUID of an OSD.
func readOSDUUID(l *cephLab, osd string) string {
	for line := range strings.Lines(l.mustRunCeph("osd", "dump")) {
		if strings.HasPrefix(line, osd) {
			return line[strings.LastIndex(line, " "):]
		}
	}
	return ""
}

var recordCeph = flag.String("ceph.record", "",
	"directory to which the responses of a real Ceph are written, for the fake one")

// cephSession is what is asked while recording. A line that begins with # changes the cluster.
const cephSession = `
health
health detail
osd ls-tree ncn-s001
osd ls-tree ncn-s009
osd ok-to-stop 0 1
osd ok-to-stop 0 2
mon ok-to-stop ncn-s001
mon ok-to-stop ncn-s004
osd dump
osd df tree --format json
osd pool ls detail --format json
fsid
cephadm get-pub-key
orch host add ncn-s001
orch ps ncn-s001 --refresh
orch ps ncn-s009
orch daemon redeploy osd.0
orch daemon redeploy osd.77
orch apply node-exporter
orch apply alertmanager
osd set-group noout ncn-s003
osd set-group noout ncn-s009
health detail
osd unset-group noout ncn-s003
# down ncn-s003
health
health detail
osd ok-to-stop 0 1
osd ok-to-stop 4 5
mon ok-to-stop ncn-s001
mon ok-to-stop ncn-s003
osd dump
# up ncn-s003
osd safe-to-destroy 0 1
osd out 0 1
osd out 0 1
# moved
osd safe-to-destroy 0 1
health
osd dump
osd purge 0 --yes-i-really-mean-it
osd in 0 1
osd in 0 1
osd purge 9 --yes-i-really-mean-it
osd safe-to-destroy 0 1
osd out 0 1
# moved
# down ncn-s001
health detail
osd safe-to-destroy 0 1
osd purge 0 --yes-i-really-mean-it
osd purge 1 --yes-i-really-mean-it
osd ls-tree ncn-s001
osd set-group noout ncn-s001
osd unset-group noout ncn-s001
osd dump
osd df tree --format json
`

// deadHostSession replaces the OSDs of a dead host in a cluster of three.
const deadHostSession = `
# write
# down ncn-s003
# undersized
pg dump pgs_brief --format json
pg dump sum --format json
osd df tree --format json
osd ok-to-stop 4 5
osd safe-to-destroy 4 5
osd out 4 5
# undersized
pg dump pgs_brief --format json
osd safe-to-destroy 4 5
osd in 4 5
osd set-group noout ncn-s003
osd purge 4 --yes-i-really-mean-it
osd purge 5 --yes-i-really-mean-it
# undersized
pg dump pgs_brief --format json
osd ls-tree ncn-s003
osd unset-group noout ncn-s003
# renew ncn-s003
pg dump pgs_brief --format json
health
`

// TestRecordCeph writes what package fakes is held against.
func TestRecordCeph(t *testing.T) {
	if *recordCeph == "" {
		t.Skip("recordings are made by hand, with -ceph.record")
	}
	t.Run("four", func(t *testing.T) { recordCephSession(t, startCeph(t, 4), cephSession, "ceph.txt") })
	t.Run("three", func(t *testing.T) { recordCephSession(t, startCeph(t, 3), deadHostSession, "ceph-dead-host.txt") })
}

func recordCephSession(t *testing.T, l *cephLab, session, file string) {
	var record strings.Builder
	for line := range strings.Lines(strings.TrimPrefix(session, "\n")) {
		line = strings.TrimSpace(line)
		switch words := strings.Fields(line); words[0] {
		case "#":
			fmt.Fprintln(&record, line)
			switch words[1] {
			case "down":
				l.takeHostDown(int(words[2][len(words[2])-1] - '0'))
			case "up":
				l.bringHostUp(int(words[2][len(words[2])-1] - '0'))
			case "write":
				l.runCommand("rados", "-p", "data", "bench", "2", "write", "-b", "4096", "--max-objects", "200",
					"--no-cleanup")
			case "undersized":
				waitForCeph(t, "all placement groups to lack a copy", func() bool {
					groups := l.mustRunCeph("pg", "dump", "pgs_brief", "--format", "json")
					return strings.Count(groups, `"active+undersized`) == strings.Count(groups, `"pgid"`)
				})
			case "renew":
				l.startMonitor(int(words[2][len(words[2])-1] - '0'))
				l.makeOSDs(int(words[2][len(words[2])-1] - '0'))
				l.waitHealthy()
			case "moved":
				waitForCeph(t, "the data to move", func() bool {
					_, _, status := l.runCeph("osd", "safe-to-destroy", "0", "1")
					return status == 0
				})
				l.waitHealthy()
			}
		default:
			out, errs, status := l.runCeph(words...)
			fmt.Fprintf(&record, "$ ceph %s\n%s", line, out)
			if out != "" && !strings.HasSuffix(out, "\n") {
				fmt.Fprintln(&record)
			}
			for text := range strings.Lines(errs) {
				fmt.Fprintf(&record, "stderr: %s\n", strings.TrimSuffix(text, "\n"))
			}
			fmt.Fprintf(&record, "exit %d\n", status)
		}
	}
	require.NoError(t, os.WriteFile(filepath.Join(*recordCeph, file), []byte(record.String()), 0o644))
}
