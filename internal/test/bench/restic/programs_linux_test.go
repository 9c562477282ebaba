package restic_test

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// programs has the paths of the programs that every row needs.
type programs struct{ ncnctl, lab, restic, ageKeygen, ssh string }

// findPrograms builds ncnctl and the lab. It prefers the restic of ../install.sh to that in PATH.
func findPrograms(t *testing.T) programs {
	t.Helper()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	bin := t.TempDir()
	found := programs{
		ncnctl:    cmp.Or(*ncnctlPath, bin+"/ncnctl"),
		lab:       bin + "/lab",
		restic:    findProgram(t, filepath.Join(cache, "ncnkit-lifecycle/restic-0.18.1/bin/restic"), "restic"),
		ageKeygen: findProgram(t, "age-keygen"),
		ssh:       findProgram(t, "ssh"),
	}

	run(t, "go", "build", "-C", "../../../..", "-o", bin, "./cmd/ncnctl", "./cmd/lab")
	return found
}

// findProgram returns the path of the first program that is installed, or skips the test.
func findProgram(t *testing.T, names ...string) string {
	t.Helper()
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skipf("SKIPPED %s: run `bash internal/test/bench/install.sh`", filepath.Base(names[0]))
	return ""
}

// newCommand returns a command that ends with the test, even if the test times out.
func newCommand(t *testing.T, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// runCommand runs a command to its end, and returns what it printed.
func runCommand(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s: %.4000s", cmd, out)
	return string(out)
}

func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	return runCommand(t, newCommand(t, name, args...))
}

// startServer starts a command from newCommand, and waits until it is ready.
func startServer(t *testing.T, server *exec.Cmd, isReady func(log string) bool) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer log.Close()
	server.Stdout, server.Stderr = log, log
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Wait()
		if t.Failed() {
			t.Logf("%s: %.4000s", server.Path, readFile(t, log.Name()))
		}
	})

	require.Eventually(t, func() bool {
		text, _ := os.ReadFile(log.Name())
		return isReady(string(text))
	}, time.Minute, 20*time.Millisecond, "%s does not start", server.Path)
}

// startLab starts a fake cluster for its API server, and returns the path of the kubeconfig.
func startLab(t *testing.T, lab string) string {
	t.Helper()
	dir := t.TempDir()
	server := newCommand(t, lab, "--kubeadm", "--dir", dir+"/lab", "--ready-file", dir+"/ready")
	startServer(t, server, func(string) bool {
		_, err := os.Stat(dir + "/ready")
		return err == nil
	})
	return dir + "/lab/kubeconfig"
}
