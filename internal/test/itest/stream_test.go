package itest_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// Flags for the child process of TestSSHDGigabyte.
var (
	streamFrom = flag.String("stream-from", "",
		"for the tests' own use: be a client that hashes a stream from the SSH server at this address")
	streamKeys  = flag.String("stream-keys", "", "with -stream-from: the directory of the key and of known_hosts")
	streamFile  = flag.String("stream-file", "", "with -stream-from: the file that is sent")
	streamTimes = flag.Int("stream-times", 1, "with -stream-from: how often")
)

// streamed is the report of the child process.
type streamed struct {
	Bytes         int64
	SHA256        string
	Seconds       float64
	Before, After int64 // peak RSS in KiB
}

// runStreamChild hashes a stream from the SSH server, prints a report, and returns the exit code.
func runStreamChild() int {
	began := time.Now()
	// By default, garbage may grow as large as this program's heap, and would look like buffering.
	debug.SetGCPercent(10)
	before := peakRSS()
	sum := sha256.New()
	to := &countingWriter{w: sum}
	r := sshrun.New(sshrun.Config{
		KeyFile: *streamKeys + "/id", KnownHosts: *streamKeys + "/known_hosts", Timeout: patience,
	})

	_, err := r.Run(context.Background(), lifecycle.Node{Name: "ncn-w001", Addr: *streamFrom}, lifecycle.Command{
		Name: "stream", Args: []string{*streamFile, strconv.Itoa(*streamTimes)}, Stdout: to,
		Script: `set -eu
IFS= read -r file
IFS= read -r times
while [ "$times" -gt 0 ]; do
  cat "$file"
  times=$((times - 1))
done`,
	})
	if err == nil {
		err = r.Close()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	_ = json.NewEncoder(os.Stdout).Encode(streamed{
		Bytes:   to.n,
		SHA256:  fmt.Sprintf("%x", sum.Sum(nil)),
		Seconds: time.Since(began).Seconds(),
		Before:  before,
		After:   peakRSS(),
	})
	return 0
}

// peakRSS is the peak of this process's resident memory in KiB.
func peakRSS() int64 {
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	fields := strings.Fields(rest)
	if len(fields) == 0 {
		return 0
	}
	n, _ := strconv.ParseInt(fields[0], 10, 64)
	return n
}

// A stream of more than 1 GiB forces a new key exchange (RFC 4253, section 9). It must arrive
// intact, and use a bounded amount of memory.
func TestSSHDGigabyte(t *testing.T) {
	level.SkipUnlessFull(t, "transfers 1 GiB")

	logDuration(t)
	s := startSSHD(t)
	const part, times = 64 * mib, 17
	file := filepath.Join(s.dir, "part")
	data := make([]byte, part)
	_, _ = mathrand.NewChaCha8([32]byte{3}).Read(data)
	require.NoError(t, os.WriteFile(file, data, 0o600))
	want := sha256.New()
	for range times {
		_, _ = want.Write(data)
	}
	known, err := os.ReadFile(s.writeKnownHosts(t, s.host.PublicKey()))
	require.NoError(t, err)
	s.writeFile(t, "known_hosts", string(known))

	out := commandOutput(t, os.Args[0], "-stream-from="+s.asNode().Addr, "-stream-keys="+s.dir, "-stream-file="+file,
		"-stream-times="+strconv.Itoa(times))

	var got streamed
	require.NoError(t, json.Unmarshal([]byte(out), &got), out)
	t.Logf("%d MiB in %.1f s: %.0f MiB/s, hashed; peak memory %d MiB, of which %d MiB before",
		got.Bytes/mib, got.Seconds, float64(got.Bytes)/mib/got.Seconds, got.After/1024, got.Before/1024)
	require.EqualValues(t, part*times, got.Bytes)
	require.Equal(t, fmt.Sprintf("%x", want.Sum(nil)), got.SHA256)
	require.Positive(t, got.Before)
	require.Less(t, got.After-got.Before, int64(32*1024), "KiB for a stream of %d MiB", got.Bytes/mib)
}

// hookWriter calls do once, when left bytes have been written.
type hookWriter struct {
	io.Writer
	left int
	do   func()
}

func (w *hookWriter) Write(p []byte) (int, error) {
	if w.left > 0 && w.left <= len(p) {
		w.do()
	}
	w.left -= len(p)
	return w.Writer.Write(p)
}

// If the connection dies during a backup, the outcome is Unknown and the store stays empty. A
// second attempt succeeds.
func TestSSHDKilledInAStream(t *testing.T) {
	logDuration(t)
	tests := map[string]func(t *testing.T, s *sshd){
		"its connection": func(t *testing.T, s *sshd) { s.killConnections(t) },
		"the whole server": func(t *testing.T, s *sshd) {
			s.killConnections(t)
			require.NoError(t, s.cmd.Process.Kill())
			<-s.ended // so that hasExited is true below
		},
	}
	for name, end := range tests {
		t.Run(name, func(t *testing.T) {
			s := startSSHD(t)
			r := s.newRunner(t)
			tr := createTestTree(t)
			require.NoError(t, os.Chmod(tr.absolutePath("etc/tool"), 0o755))
			big := make([]byte, 64*mib)
			_, _ = mathrand.NewChaCha8([32]byte{4}).Read(big)
			require.NoError(t, os.WriteFile(tr.absolutePath("etc/large"), big, 0o600))

			dir := t.TempDir()
			store := dirstore.New(dirstore.Config{Dir: dir})
			now := time.Now()
			prefix := backup.Prefix("ncn-w001", now, "itest")
			create := func(cut func()) error {
				_, err := backup.Create(testContext(t), store, prefix,
					backup.Info{Host: "ncn-w001", Run: "itest", Created: now},
					func(ctx context.Context, tar io.Writer) ([]string, error) {
						cmd := scriptCommand(t, "ncn.backup", prefixWithCount(tr.relativePath(""))...)
						cmd.Stdout = &hookWriter{Writer: tar, left: 16 * mib, do: cut}
						_, err := r.Run(ctx, s.asNode(), cmd)
						return nil, err
					})
				return err
			}

			began := time.Now()
			err := create(func() { end(t, s) })
			t.Logf("after %.1f s: %v", time.Since(began).Seconds(), err)

			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, listFiles(t, dir), "what is left in the store")
			objects, err := store.List(testContext(t), "")
			require.NoError(t, err)
			require.Empty(t, objects)

			if s.hasExited() {
				s.start(t)
			}
			require.NoError(t, create(func() {}))
			_, err = backup.Verify(testContext(t), store, prefix)
			require.NoError(t, err)
		})
	}
}

// listFiles returns the paths of all files below dir.
func listFiles(t *testing.T, dir string) (all []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			all = append(all, path)
		}
		return err
	}))
	return all
}

// A canceled command that keeps running makes its connection unavailable for new commands. Other
// commands on that connection run to completion, and none is sent twice.
func TestSSHDNeighboursOfAnAbandonedCommand(t *testing.T) {
	logDuration(t)
	s := startSSHD(t)
	r := s.newRunner(t)
	ctx := testContext(t)

	stubborn, cancel := context.WithCancel(ctx)
	gone := filepath.Join(s.dir, "gone")
	stdout := &lineWriter{out: make(chan string, 1)}
	abandoned := make(chan error, 1)
	go func() {
		_, err := r.Run(stubborn, s.asNode(), lifecycle.Command{
			Name: "stubborn", Args: []string{gone}, Stdout: stdout,
			Script: `trap '' HUP PIPE
IFS= read -r gone
echo here
tries=0
until [ -e "$gone" ] || [ $tries -gt 10000 ]; do
  tries=$((tries + 1))
  sleep 0.02
done`,
		})
		abandoned <- err
	}()
	require.Equal(t, "here", <-stdout.out)

	type ended struct {
		out string
		err error
	}
	neighbours := make(chan ended, 2)
	var ends []*io.PipeWriter
	for i := range 2 {
		stdin, end := io.Pipe()
		ends = append(ends, end)
		stdout := &lineWriter{out: make(chan string, 8)}
		go func() {
			_, err := r.Run(ctx, s.asNode(), lifecycle.Command{
				Name: "neighbour", Script: "exec cat", Stdin: stdin, Stdout: stdout,
			})
			close(stdout.out)
			var all []string
			for text := range stdout.out {
				all = append(all, text)
			}
			neighbours <- ended{strings.Join(all, " "), err}
		}()
		_, err := fmt.Fprintln(end, "before", i)
		require.NoError(t, err)
	}
	waitUntil(t, "all three run", func() bool { return s.countCommands(t) == 3 })
	require.Equal(t, 1, s.countLogins(t))

	cancel()
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(waitForError(t, ctx, abandoned)))
	waitUntil(t, "a new command gets a new connection", func() bool {
		requireHello(t, r, s)
		return s.countLogins(t) == 2
	})

	for i, end := range ends {
		_, err := fmt.Fprintln(end, "after", i)
		require.NoError(t, err)
		require.NoError(t, end.Close())
	}
	var outs []string
	for range 2 {
		n := <-neighbours
		require.NoError(t, n.err)
		outs = append(outs, n.out)
	}
	require.ElementsMatch(t, []string{"before 0 after 0", "before 1 after 1"}, outs)

	require.NoError(t, os.WriteFile(gone, nil, 0o600)) // the stubborn command ends, and the first connection with it
	waitUntil(t, "the first connection has ended", func() bool { return len(s.listChildren(t)) == 1 })
}

// Arguments stay out of the node's process list, which everybody can read: arguments and keys
// travel on standard input (reliability, row 44).
func TestSSHDNothingInTheProcessList(t *testing.T) {
	logDuration(t)
	s := startSSHD(t)
	const canary = "canary-7f3a9c"
	stdin, held := io.Pipe()
	stdout := &lineWriter{out: make(chan string, 1)}
	failed := make(chan error, 1)
	ctx := testContext(t)
	r := s.newRunner(t)

	go func() {
		_, err := r.Run(ctx, s.asNode(), lifecycle.Command{
			Name: "secret", Args: []string{canary}, Stdin: stdin, Stdout: stdout,
			Script: `IFS= read -r secret; echo here; while IFS= read -r line; do :; done`,
		})
		failed <- err
	}()
	require.Equal(t, "here", <-stdout.out)

	for _, what := range []string{"cmdline", "environ"} {
		paths, err := filepath.Glob("/proc/[0-9]*/" + what)
		require.NoError(t, err)
		require.NotEmpty(t, paths)
		for _, path := range paths {
			text, _ := os.ReadFile(path) // it may have ended
			require.NotContains(t, string(text), canary, path)
		}
	}

	require.NoError(t, held.Close())
	require.NoError(t, waitForError(t, ctx, failed))
	log, err := os.ReadFile(s.log)
	require.NoError(t, err)
	require.NotContains(t, string(log), canary, "nor in the server's log")
}
