package sshrun_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// serveLogins returns a server that appends each command line to argv and runs it, as sshd does
// with the user's shell and -c. TestSSHDLoginShells in internal/test/itest uses the real sshd.
func serveLogins(t *testing.T, argv ...string) *testServer {
	t.Helper()
	if _, err := exec.LookPath(argv[0]); err != nil {
		t.Skipf("SKIPPED %s: it is not installed", argv[0])
	}
	home := t.TempDir()
	return (&testServer{login: func(ch ssh.Channel, commandLine string) int {
		shell := exec.Command(argv[0], append(argv[1:len(argv):len(argv)], commandLine)...)
		shell.Env = []string{"HOME=" + home, "PATH=" + os.Getenv("PATH")}
		shell.Stdout, shell.Stderr = ch, ch.Stderr()
		stdin, _ := shell.StdinPipe()
		go func() { _, _ = io.Copy(stdin, ch); _ = stdin.Close() }()
		_ = shell.Run()
		return shell.ProcessState.ExitCode()
	}}).listenOnLoopback(t)
}

// serveProfile returns a server whose logins run profile, in which LOGIN runs the command line.
func serveProfile(t *testing.T, profile string) *testServer {
	t.Helper()
	return serveLogins(t, "sh", "-c", strings.ReplaceAll(profile, "LOGIN", `sh -c "$1"`), "login")
}

func forEachLoginShell(t *testing.T, test func(*testing.T, *testServer)) {
	for _, shell := range []string{"sh", "bash", "zsh", "fish", "tcsh"} {
		t.Run(shell, func(t *testing.T) { test(t, serveLogins(t, shell, "-c")) })
	}
	t.Run("busybox", func(t *testing.T) {
		busybox, err := exec.LookPath("busybox")
		if err != nil {
			t.Skip("SKIPPED busybox: it is not installed")
		}
		bin := t.TempDir()
		require.NoError(t, os.Symlink(busybox, filepath.Join(bin, "sh")))
		test(t, serveProfile(t, "PATH="+bin+":$PATH; LOGIN"))
	})
}

// The user's login shell need not be a POSIX shell (k0sproject/k0sctl, issue 1135).
func TestBackupScriptRunsUnderAnyLoginShell(t *testing.T) {
	forEachLoginShell(t, func(t *testing.T, s *testServer) {
		file := writeFile(t, t.TempDir(), "file", "precious")

		out, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(),
			newCommand(ncn.Scripts()["ncn.backup"], "1", file[1:]))

		require.NoError(t, err)
		archive := tar.NewReader(bytes.NewReader(out.Stdout))
		_, err = archive.Next()
		require.NoError(t, err)
		content, err := io.ReadAll(archive)
		require.NoError(t, err)
		require.Equal(t, "precious", string(content))
	})
}

func TestScriptAndInputArriveUnchangedUnderAnyLoginShell(t *testing.T) {
	var everyByte []byte
	for b := 1; b < 256; b++ {
		everyByte = append(everyByte, byte(b), '7') // a digit could extend an octal escape
	}
	text := string(everyByte) + `\\ \' \c \n !! !$ '' %s $(id) größer` + "\\\n" +
		strings.Repeat("a line of a script that is 80 kB long\n", 2000)
	args := []string{"", `!! \\ '"`, "\xff\xfe"}

	forEachLoginShell(t, func(t *testing.T, s *testServer) {
		cmd := newCommand("cat; printf %s '"+strings.ReplaceAll(text, "'", `'\''`)+"'; printf no >&2; exit 3", args...)
		cmd.Stdin = strings.NewReader("\x00rest")

		out, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), cmd)

		exit, _ := errors.AsType[*lifecycle.ExitError](err)
		require.Equal(t, &lifecycle.ExitError{Command: "test", Status: 3, Stderr: "no"}, exit, "%v", err)
		require.Equal(t, strings.Join(args, "\n")+"\n\x00rest"+text, string(out.Stdout))
	})
}

func TestLoginAddsNothingToTheResult(t *testing.T) {
	tests := map[string]string{
		"greeting":               "echo Welcome; echo absent etc/passwd >&2; LOGIN",
		"no final newline":       "printf '['; printf '[' >&2; LOGIN",
		"long greeting":          "head -c 1000000 /dev/zero; LOGIN",
		"trace":                  "set -x; LOGIN",
		"exit trap":              "trap 'echo Bye; echo Bye >&2' EXIT; LOGIN",
		"logout hides a failure": "LOGIN; exit 0",
		"logout fails":           "LOGIN; exit 9",
	}

	for name, profile := range tests {
		t.Run(name, func(t *testing.T) {
			s := serveProfile(t, profile)
			r := s.newRunner(t)
			var streamed bytes.Buffer
			cmd := newCommand("cat; printf 'warning [' >&2", "argument")
			cmd.Stdin, cmd.Stdout = strings.NewReader("archive ["), &streamed

			out, err := r.Run(contextWithDeadline(t), s.asNode(), cmd)
			_, failure := r.Run(contextWithDeadline(t), s.asNode(), newCommand("exit 3"))

			require.NoError(t, err)
			require.Equal(t, "argument\narchive [", streamed.String())
			require.Equal(t, "warning [", string(out.Stderr))
			exit, _ := errors.AsType[*lifecycle.ExitError](failure)
			require.Equal(t, &lifecycle.ExitError{Command: "test", Status: 3}, exit)
		})
	}
}

func TestLoginThatDoesNotStartTheScriptIsRefused(t *testing.T) {
	tests := map[string]struct {
		profile, cause string
		sudo           bool
	}{
		"nologin": {
			profile: "echo This account is currently not available.; exit 1",
			cause:   "not available",
		},
		"forced command succeeds": {profile: `echo 'Please login as the user "debian"'`, cause: "login as the user"},
		"profile exits":           {profile: "exit 0; LOGIN", cause: "startup files"},
		"profile reads a line":    {profile: "read -r answer; LOGIN", cause: "read the standard input"},
		"profile reads it all":    {profile: "cat >/dev/null; LOGIN", cause: "read the standard input"},
		"profile execs a shell":   {profile: "exec sh; LOGIN", cause: "startup files"},
		"sudo wants a password": {
			profile: `sudo() { echo sudo: a password is required >&2; exit 1; }; eval "$1"`, sudo: true,
			cause: "a password is required",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := serveProfile(t, tt.profile)
			r := s.newRunner(t, func(c *sshrun.Config) { c.User, c.Sudo = "ops", tt.sudo })
			touch := "touch " + filepath.Join(t.TempDir(), "trace")
			var streamed bytes.Buffer
			cmd := newCommand(touch, touch) // neither the script nor its argument may run
			cmd.Stdout = &streamed

			_, err := r.Run(contextWithDeadline(t), s.asNode(), cmd)

			require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.cause)
			require.NoFileExists(t, strings.TrimPrefix(touch, "touch "))
			require.Empty(t, streamed.String())
		})
	}
}

func TestScriptWhoseOutputIsIncompleteHasAnUnknownOutcome(t *testing.T) {
	tests := map[string]struct{ profile, script string }{
		"stdout is redirected":       {"exec >/dev/null; LOGIN", "echo data"},
		"stderr is merged":           {"exec 2>&1; LOGIN", "echo warning >&2"},
		"output is cut":              {"LOGIN | head -c 100", "head -c 200 /dev/zero"},
		"only the wrapper is killed": {"LOGIN", "kill -KILL $PPID"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := serveProfile(t, tt.profile)

			_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand(tt.script))

			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
		})
	}
}

// An action's script outlives a shutdown's SIGTERM in order to record its status.
func TestScriptThatSurvivesSIGTERMReportsItsStatus(t *testing.T) {
	s := serveProfile(t, "LOGIN")

	_, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("trap : TERM; kill $PPID $$"))

	require.NoError(t, err)
}

// Debian's bash reads .bashrc for -c if SSH_CLIENT is set, unless SHLVL shows that it is nested.
func TestBashInsideAScriptReadsNoStartupFile(t *testing.T) {
	s := serveProfile(t, "echo 'echo Welcome' >~/.bashrc; export SSH_CLIENT=x SHLVL=0; exec LOGIN")

	out, err := s.newRunner(t).Run(contextWithDeadline(t), s.asNode(), newCommand("bash -c 'echo data'"))

	require.NoError(t, err)
	require.Equal(t, "data\n", string(out.Stdout))
}
