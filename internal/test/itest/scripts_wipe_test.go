package itest_test

import (
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// wipeRunner sends wipe commands to this machine. They name no disk, and carry the identity of
// another machine, so nothing would be erased even if the script had a bug.
type wipeRunner struct {
	s   *sshd
	r   *sshrun.Runner
	run string
	dir string // of its token, on the node
}

const (
	identityFile   = "/etc/cray/xname"
	notThisMachine = "identity " + identityFile + "\nxname x0c0s0b0n0-itest\nuuid none\nboot none\ndigest none\n"
)

func newWipe(t *testing.T, lines ...string) *wipeRunner {
	t.Helper()
	w := &wipeRunner{s: startSSHD(t, lines...)} // fails the test if /etc/cray/xname exists
	w.r = w.s.newRunner(t)

	random := make([]byte, 8)
	_, _ = rand.Read(random)
	w.run = fmt.Sprintf("itest-%x", random)
	w.dir = "/run/lifecycle/wipe/" + w.run
	t.Cleanup(func() {
		require.NoError(t, os.RemoveAll(w.dir))
		_ = os.Remove("/run/lifecycle/wipe") // fails if another run is using it
		_ = os.Remove("/run/lifecycle")
	})
	return w
}

// startWipe asks for the wipe as the owner of that epoch, and returns the response.
func (w *wipeRunner) startWipe(t *testing.T, epoch string) string {
	t.Helper()
	cmd := scriptCommand(t, "ncn.wipe-start", w.run, epoch)
	cmd.Stdin = strings.NewReader(notThisMachine)
	return strings.TrimSpace(string(mustRun(t, w.r, w.s, cmd).Stdout))
}

func (w *wipeRunner) readStatus(t *testing.T) string {
	t.Helper()
	return string(mustRun(t, w.r, w.s, scriptCommand(t, "ncn.wipe-status", w.run, identityFile)).Stdout)
}

// requireRefused waits until the process on the node has ended, and requires that it refused this
// machine's xname.
func (w *wipeRunner) requireRefused(t *testing.T) string {
	t.Helper()
	var seen string
	waitUntil(t, "the process on the node has ended", func() bool {
		seen = w.readStatus(t)
		return strings.Contains(seen, "\nrefused ") && !strings.Contains(seen, "\nalive\n")
	})
	t.Logf("\n%s", seen)

	const refusal = "refused this machine's xname is , the plan's is x0c0s0b0n0-itest"
	require.Regexp(t, "^xname \nuuid .*\nboot "+bootID(t)+"\npid [0-9]+\n"+refusal+"\nend\n$", seen)
	return seen
}

// A wipe that was planned for another machine refuses before it looks at a disk. It leaves a token,
// so a second attempt does nothing. An owner with an outdated epoch gets the response "stale".
func TestScriptWipeRefuses(t *testing.T) {
	w := newWipe(t)
	require.Regexp(t, "^xname \nuuid .*\nboot "+bootID(t)+"\nabsent\n$", w.readStatus(t))

	require.Equal(t, "started", w.startWipe(t, "7"))
	seen := w.requireRefused(t)
	require.DirExists(t, w.dir+"/token")

	steps := []struct{ epoch, response string }{
		{"7", "already"}, {"8", "already"}, {"7", "stale"}, {"10", "already"}, {"9", "stale"},
	}
	for _, step := range steps {
		require.Equal(t, step.response, w.startWipe(t, step.epoch), "epoch %s", step.epoch)
		require.Equal(t, seen, w.readStatus(t), "epoch %s", step.epoch)
	}

	info, err := os.Stat(w.dir)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o700), info.Mode().Perm())
}

// Only one of several concurrent wipes takes the token (I5). It reads its own disk list, not one
// that another owner is still sending (I3). A blocking mkdir pauses the first process just before
// it takes the token.
func TestScriptWipeConcurrently(t *testing.T) {
	bin := t.TempDir()
	require.NoError(t, os.WriteFile(bin+"/mkdir", []byte(`#!/bin/sh
case $1 in
*/token)
  tries=0
  until [ -e '`+bin+`/go' ] || [ $tries -gt 10000 ]; do
    tries=$((tries + 1))
    sleep 0.02
  done
  ;;
esac
exec /bin/mkdir "$@"
`), 0o755))
	w := newWipe(t, "SetEnv HOME="+bin+" PATH="+bin+":/usr/sbin:/usr/bin:/sbin:/bin")
	require.Equal(t, "started", w.startWipe(t, "7"))

	sending, held := io.Pipe()
	defer held.Close()
	ctx := testContext(t)
	second := scriptCommand(t, "ncn.wipe-start", w.run, "7")
	second.Stdin = sending
	responded := make(chan string, 1)
	go func() {
		out, err := w.r.Run(ctx, w.s.asNode(), second)
		responded <- fmt.Sprintf("%s%v", out.Stdout, err)
	}()
	_, err := io.WriteString(held, "xname x9")
	require.NoError(t, err)
	waitUntil(t, "the second owner has found no token, and stores its list", func() bool {
		files, _ := filepath.Glob(w.dir + "/*")
		return slices.ContainsFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file)
			return string(text) == "xname x9"
		})
	})

	require.NoError(t, os.WriteFile(bin+"/go", nil, 0o600))
	seen := w.requireRefused(t)
	require.NoError(t, held.Close())
	require.Equal(t, "started\n<nil>", <-responded)
	require.Equal(t, seen, w.readStatus(t))
}
