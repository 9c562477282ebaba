package sudotest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/sitefile"
)

const password = `Tr0ub4dor $&'"\3`

// Without "authsucc", a success does not reset the count. As in Debian, pam_deny makes sudo-rs ask
// again.
const setUp = `
useradd --create-home ops
ssh-keygen -q -N '' -t ed25519 -f /etc/ssh/ssh_host_ed25519_key
ssh-keygen -q -N '' -t ed25519 -f /id
install -D -m 644 /id.pub /home/ops/.ssh/authorized_keys
mkdir -p /run/sshd /run/faillock
echo 127.0.0.1 localhost >/etc/hosts
cat >/etc/pam.d/sudo <<END
auth requisite pam_faillock.so preauth
auth sufficient pam_unix.so
auth optional pam_faillock.so authfail
auth requisite pam_deny.so
account required pam_unix.so
session required pam_permit.so
END`

type fleet struct {
	dir, root string
	nodes     []lifecycle.Node
}

func TestRealSudo(t *testing.T) {
	if !level.IsFull() {
		t.Skip("needs the full level, and root: make -C internal/test sudo")
	}
	f := startFleet(t)
	ncnctl := filepath.Join(f.dir, "ncnctl")
	run(t, "go", "build", "-o", ncnctl, "../../../cmd/ncnctl")

	for _, sudo := range []string{"sudo", "sudo-rs"} {
		if sudo == "sudo-rs" {
			f.shell(t, "ln -sf sudo-rs /usr/bin/sudo")
		}

		for name, given := range map[string]string{"wrong": "hunter2", "forgotten": ""} {
			t.Run(sudo+"/"+name, func(t *testing.T) {
				f.reset(t, "ALL", given)
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
				defer cancel()

				out, err := exec.CommandContext(ctx, ncnctl, "--site", filepath.Join(f.dir, "site.yaml"),
					"maintain", "--all", "--action", "patch", "--confirm", "web:10").CombinedOutput()

				t.Logf("%s", out)
				require.Error(t, err)
				require.NoError(t, ctx.Err())
				require.Contains(t, strings.Join(strings.Fields(string(out)), " "), "use -K")
				require.NotContains(t, string(out), "hunter2")
				want := 1
				if sudo == "sudo" && given == "" { // it does not pass sudo -n to PAM
					want = 0
				}
				require.Equal(t, want, f.countFailures(t))
			})
		}

		t.Run(sudo+"/changed", func(t *testing.T) {
			f.reset(t, "ALL", password)
			site := f.load(t)
			require.NoError(t, errors.Join(f.runOnAll(t, site)...))
			require.Zero(t, f.countFailures(t))

			f.shell(t, "echo ops:changed | chpasswd; rm -rf /run/sudo/ts /run/sudo-rs/ts")
			for _, err := range f.runOnAll(t, site) {
				require.ErrorIs(t, err, lifecycle.ErrSudoRefused)
			}
			require.Equal(t, 1, f.countFailures(t))

			f.giveToNcnctl(t, "changed")
			require.NoError(t, errors.Join(f.runOnAll(t, site)...))
		})

		t.Run(sudo+"/needed only later", func(t *testing.T) {
			f.reset(t, "NOPASSWD: ALL", "hunter2")
			site := f.load(t)
			require.NoError(t, errors.Join(f.runOnAll(t, site)...))

			f.reset(t, "ALL", "hunter2")
			for _, err := range f.runOnAll(t, site) {
				require.ErrorIs(t, err, lifecycle.ErrSudoRefused)
			}
			require.Equal(t, 1, f.countFailures(t), "the other nine are killed at their prompts")
		})
	}
}

func run(t *testing.T, argv ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s", &stderr)
	return strings.TrimSpace(string(out))
}

func (f *fleet) shell(t *testing.T, script string, args ...string) string {
	t.Helper()
	argv := []string{"unshare", "--root", f.root, "env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", script, "sh"}
	return run(t, append(argv, args...)...)
}

func (f *fleet) write(t *testing.T, name, text string) {
	require.NoError(t, os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600))
}

func startFleet(t *testing.T) *fleet {
	f := &fleet{dir: t.TempDir()}
	f.root = filepath.Join(f.dir, "root")
	run(t, "cp", "-a", run(t, "bash", "install.sh")+"/root", f.root)
	f.shell(t, setUp)

	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(free.Addr().String())
	require.NoError(t, free.Close())
	hostKey := f.shell(t, "cat /etc/ssh/ssh_host_ed25519_key.pub")
	config, knownHosts := "UsePAM yes\nMaxStartups 100\nPrintLastLog no\n", ""
	site := "cluster: web\njournal: journal\ncredentials: credentials.json\ninventory: file\n" +
		"ssh: {user: ops, sudo: true, key: root/id, knownHosts: known_hosts, timeout: 1m}\nnodes:\n"
	for i := range 10 {
		n := lifecycle.Node{Name: fmt.Sprint("web", i), Addr: fmt.Sprintf("127.0.0.%d:%s", i+1, port)}
		f.nodes = append(f.nodes, n)
		config += "ListenAddress " + n.Addr + "\n"
		knownHosts += n.Name + " " + hostKey + "\n"
		site += fmt.Sprintf("  %s: {role: standalone, addr: %q}\n", n.Name, n.Addr)
	}
	f.write(t, "root/etc/ssh/sshd_config", config)
	f.write(t, "known_hosts", knownHosts)
	f.write(t, "site.yaml", site)

	// The second mount allows setuid programs, which the temporary directory may forbid.
	const start = `hostname localhost; mount --bind "$1" "$1"; mount -o remount,bind,suid,dev "$1"
		mount -t proc proc "$1/proc"; exec unshare --root "$1" /usr/sbin/sshd -D -e`
	sshd := exec.Command("unshare", "--mount", "--uts", "--pid", "--kill-child", "sh", "-ec", start, "sh", f.root)
	sshd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log, err := sshd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, sshd.Start())
	t.Cleanup(func() { _ = sshd.Process.Kill(); _ = sshd.Wait() })
	lines := bufio.NewReader(log)
	for range f.nodes {
		line, _ := lines.ReadString('\n')
		require.Contains(t, line, "Server listening")
	}
	go func() { _, _ = io.Copy(io.Discard, lines) }()
	return f
}

// reset sets the sudo rule and the password in the credentials file, and clears the count.
func (f *fleet) reset(t *testing.T, rule, given string) {
	f.shell(t, `echo "ops ALL=(ALL) $1" >/etc/sudoers; printf 'ops:%s\n' "$2" | chpasswd
		faillock --user ops --reset; rm -rf /run/sudo/ts /run/sudo-rs/ts`, rule, password)
	f.giveToNcnctl(t, given)
}

func (f *fleet) giveToNcnctl(t *testing.T, given string) {
	f.write(t, "credentials.json", fmt.Sprintf(`{"sudo": {"password": %q}}`, given))
}

func (f *fleet) countFailures(t *testing.T) int {
	return strings.Count(f.shell(t, "faillock --user ops")+"\n", " V\n")
}

func (f *fleet) load(t *testing.T) *sitefile.Site {
	site, err := sitefile.Load(filepath.Join(f.dir, "site.yaml"))
	require.NoError(t, err)
	t.Cleanup(func() { site.Close() })
	return site
}

// runOnAll runs a command on all hosts at once, and checks that root gets exactly its input.
func (f *fleet) runOnAll(t *testing.T, site *sitefile.Site) []error {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	errs := make([]error, len(f.nodes))
	var commands sync.WaitGroup
	for i, node := range f.nodes {
		commands.Go(func() {
			cmd := lifecycle.Command{Name: "test", Script: "id -u; cat", Args: []string{"input"}}
			out, err := site.NCN.Exec.Run(ctx, node, cmd)
			if err == nil && string(out.Stdout) != "0\ninput\n" {
				err = fmt.Errorf("the script printed %q", out.Stdout)
			}
			errs[i] = err
		})
	}
	commands.Wait()
	return errs
}
