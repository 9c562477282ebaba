package itest_test

import (
	"context"
	"flag"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

// TestMain raises the parallelism, because the parallel tests mostly wait. The test binary also
// serves as the child process of TestSSHDGigabyte and TestAPIServer.
func TestMain(m *testing.M) {
	flag.Parse()
	if *streamFrom != "" {
		os.Exit(runStreamChild())
	}
	if *racerFlag != "" {
		os.Exit(runRacer())
	}

	_ = flag.Set("test.parallel", "16")
	goleak.VerifyTestMain(m)
}

// findProgram returns the path of a program in a Debian package. It skips the test if install.sh
// could not download the package.
func findProgram(t *testing.T, name, pkg string) string {
	t.Helper()
	for _, candidate := range []string{name, "/usr/sbin/" + name, "/sbin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}

	if downloadFailed(pkg) {
		t.Skipf("SKIPPED %s: install.sh could not download the package %s", name, pkg)
	}
	t.Fatalf("%s is missing: run `bash internal/test/itest/install.sh` from the root of the repository", name)
	return ""
}

// downloadFailed reports whether install.sh has recorded that it could not download a package.
func downloadFailed(pkg string) bool {
	record, _ := os.ReadFile(".not-installed")
	return slices.Contains(strings.Fields(string(record)), pkg)
}

// findCondaProgram returns the path of a program in a package that install.sh fetches from
// conda-forge.
func findCondaProgram(t *testing.T, pkg, program string) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	path := filepath.Join(cache, "ncnkit-lifecycle", pkg, "bin", program)
	if _, err := os.Stat(path); err == nil {
		return path
	}

	if downloadFailed(pkg) {
		t.Skipf("SKIPPED %s: install.sh could not download it", pkg)
	}
	t.Fatalf("%s is missing: run `bash internal/test/itest/install.sh` from the root of the repository", pkg)
	return ""
}

// buildCommand compiles a command, and returns its path.
func buildCommand(t *testing.T, pkg string) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), filepath.Base(pkg))
	out, err := exec.Command("go", "build", "-o", binary, pkg).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return binary
}

// requireRoot fails the test unless it runs as root, on a machine that is not a management node.
func requireRoot(t *testing.T) {
	t.Helper()
	require.Zero(t, os.Geteuid(), "these tests log in as root: run them as root, on a machine that may be lost")
	require.NoFileExists(t, "/etc/cray/xname", "this is a management node: run these tests elsewhere")
}

// patience bounds each wait whose duration is not the subject of a test. Only a failing test waits
// so long.
const patience = 3 * time.Minute

// testContext returns the test's context with a timeout of patience.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// withManualDeadline returns a context whose deadline passes when the test calls expire. This lets
// a test time out right after an event, however long the event takes.
func withManualDeadline(t *testing.T) (ctx context.Context, expire func()) {
	t.Helper()
	ctx, expire = context.WithCancel(testContext(t))
	t.Cleanup(expire)
	return manualDeadline{ctx}, expire
}

// manualDeadline reports its cancellation as an exceeded deadline.
type manualDeadline struct{ context.Context }

func (d manualDeadline) Err() error {
	if d.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// Value hides the embedded context, from which derived contexts would take their error.
func (manualDeadline) Value(any) any { return nil }

// waitUntil waits until a condition holds.
func waitUntil(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, holds, patience, 10*time.Millisecond, what)
}

// logDuration logs the test's duration when it ends.
func logDuration(t *testing.T) {
	began := time.Now()
	t.Cleanup(func() { t.Logf("took %.1f s", time.Since(began).Seconds()) })
}

// usedPorts counts the ports that freePort has tried.
var usedPorts atomic.Int32

// freePort returns an unused port of 127.0.0.1, and never the same one twice. The port is below the
// kernel's ephemeral range, so no other socket gets it by chance before the server starts, or while
// the server is stopped. Each test process begins at another port.
func freePort(t *testing.T, network string) string {
	t.Helper()
	const first, count = 13_000, 7_000 // between the ports of the Slurm tests
	for range count {
		port := strconv.Itoa(first + (os.Getpid()*503+int(usedPorts.Add(1)))%count)
		var socket io.Closer
		var err error
		if network == "udp" {
			socket, err = net.ListenPacket(network, "127.0.0.1:"+port)
		} else {
			socket, err = net.Listen(network, "127.0.0.1:"+port)
		}
		if err == nil {
			require.NoError(t, socket.Close())
			return port
		}
	}

	t.Fatalf("no %s port is free", network)
	return ""
}

// process is a program that a test started.
type process struct {
	cmd   *exec.Cmd
	ended chan struct{} // closed when the process has exited
	log   string        // path of the file with its output
}

// startProcess runs a program until it is stopped, or until the test ends.
func startProcess(t *testing.T, log string, path string, args ...string) *process {
	t.Helper()
	out, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(t, err)
	defer out.Close()

	p := &process{cmd: exec.Command(path, args...), ended: make(chan struct{}), log: log}
	p.cmd.Stdout, p.cmd.Stderr = out, out
	require.NoError(t, p.cmd.Start())

	go func() {
		_ = p.cmd.Wait()
		close(p.ended)
	}()
	t.Cleanup(func() { p.stop(t) })
	return p
}

// stop interrupts the process, and kills it if it is still running after five seconds.
func (p *process) stop(t *testing.T) {
	t.Helper()
	kill := time.AfterFunc(5*time.Second, func() { _ = p.cmd.Process.Kill() })
	defer kill.Stop()

	_ = p.cmd.Process.Signal(os.Interrupt)
	select {
	case <-p.ended:
	case <-time.After(patience):
		t.Errorf("process %d does not end", p.cmd.Process.Pid)
	}
}

func (p *process) hasExited() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

// countInLog counts the occurrences of text in the output of the process.
func (p *process) countInLog(t *testing.T, text string) int {
	t.Helper()
	log, err := os.ReadFile(p.log)
	require.NoError(t, err)
	return strings.Count(string(log), text)
}

// parentPID returns the parent of a process, or 0 if the process is gone or a zombie.
func parentPID(pid int) int {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0
	}

	_, rest, _ := strings.Cut(string(stat[strings.LastIndexByte(string(stat), ')'):]), " ")
	fields := strings.Fields(rest)
	if len(fields) < 2 || fields[0] == "Z" {
		return 0
	}
	ppid, _ := strconv.Atoi(fields[1])
	return ppid
}

// listChildren returns the processes that p has started itself.
func (p *process) listChildren(t *testing.T) []int {
	t.Helper()
	entries, err := os.ReadDir("/proc")
	require.NoError(t, err)

	var pids []int
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil && parentPID(pid) == p.cmd.Process.Pid {
			pids = append(pids, pid)
		}
	}
	return pids
}

// killChild kills one child of p. It takes the handle before checking the parent, so that a reused
// PID cannot make it kill another process.
func (p *process) killChild(t *testing.T, child int) {
	t.Helper()
	handle, err := os.FindProcess(child)
	require.NoError(t, err)
	defer func() { _ = handle.Release() }()

	if parentPID(child) == p.cmd.Process.Pid {
		_ = handle.Kill()
	}
}
