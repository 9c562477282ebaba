package itest_test

import (
	"bytes"
	"io"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// startSSHDWithShell starts a server on which root has another login shell. The changed passwd file
// exists only in the server's mount namespace.
func startSSHDWithShell(t *testing.T, shell string, lines ...string) *sshd {
	t.Helper()
	s := newSSHD(t, lines...)
	s.writeFile(t, "passwd", "root:x:0:0::"+s.dir+":"+shell+"\nsshd:x:100:65534::/run/sshd:/usr/sbin/nologin\n")
	s.wrapper = []string{
		"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/passwd && exec "$@"`, filepath.Join(s.dir, "passwd"),
	}
	s.start(t)
	return s
}

func TestSSHDLoginShells(t *testing.T) {
	tests := map[string]struct{ file, onExit string }{
		"bash": {".bashrc", "trap 'echo Bye; exit 0' EXIT"},
		"zsh":  {".zshenv", "zshexit() { echo Bye; }"},
		"fish": {".config/fish/config.fish", "function bye --on-event fish_exit; echo Bye; end"},
		"tcsh": {".tcshrc", "set backslash_quote"}, // has no exit hook, but can change its quoting
	}
	for shell, rc := range tests {
		t.Run(shell, func(t *testing.T) {
			s := startSSHDWithShell(t, findProgram(t, shell, shell))
			require.NoError(t, os.MkdirAll(filepath.Join(s.dir, filepath.Dir(rc.file)), 0o700))
			s.writeFile(t, rc.file, "touch ~/greeted\nprintf Welcome\nsh -c 'echo Warning >&2'\n"+rc.onExit+"\n")
			data := make([]byte, 1<<20)
			_, _ = mathrand.NewChaCha8([32]byte{3}).Read(data)
			var streamed bytes.Buffer

			_, err := s.newRunner(t).Run(testContext(t), s.asNode(), lifecycle.Command{
				Name: "stream", Script: "cat\nprintf %s '\\\\ !! größer' >&2\nexit 3",
				Stdin: bytes.NewReader(data), Stdout: &streamed,
			})

			var exit *lifecycle.ExitError
			require.ErrorAs(t, err, &exit)
			require.Equal(t, lifecycle.ExitError{Command: "stream", Status: 3, Stderr: `\\ !! größer`}, *exit)
			require.True(t, bytes.Equal(data, streamed.Bytes()), "the output differs from the input")
			require.FileExists(t, filepath.Join(s.dir, "greeted"), "the shell has read its startup file")
		})
	}
}

func TestSSHDLoginsThatRunNoCommand(t *testing.T) {
	tests := map[string]struct{ shell, config, bashrc, cause string }{
		"nologin":        {shell: "nologin", cause: "This account is currently not available"},
		"forced command": {shell: "bash", config: "ForceCommand echo Please login as debian", cause: "login as debian"},
		"question":       {shell: "bash", bashrc: "read -r answer", cause: "read the standard input"},
		"exec zsh":       {shell: "bash", bashrc: "exec zsh", cause: "startup files"},
		"exec fish":      {shell: "bash", bashrc: "exec fish", cause: "startup files"},
		"exec tcsh":      {shell: "bash", bashrc: "exec tcsh", cause: "startup files"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			if other, ok := strings.CutPrefix(tt.bashrc, "exec "); ok {
				findProgram(t, other, other)
			}
			s := startSSHDWithShell(t, findProgram(t, tt.shell, tt.shell), tt.config)
			s.writeFile(t, ".bashrc", tt.bashrc+"\n")
			trace := filepath.Join(s.dir, "trace")

			_, err := s.newRunner(t).Run(testContext(t), s.asNode(), lifecycle.Command{
				Name: "touch", Script: "touch " + trace, Args: []string{"touch " + trace}, Stdout: io.Discard,
			})

			require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.cause)
			require.NoFileExists(t, trace, "neither the script nor its argument has run")
		})
	}
}
