package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

const victim = "ncn-w001"

// killFixture is a lab, and what is seen of the rebuild of one of its nodes.
type killFixture struct {
	*testing.T
	lab *lab.Lab
	dir string

	mu     sync.Mutex
	states map[string]bool // what the erasing had said when the node was powered off
}

func newKillFixture(t *testing.T) *killFixture {
	r := &killFixture{T: t, dir: filepath.Join(t.TempDir(), "lab"), states: map[string]bool{}}
	l, err := lab.Start(t.Context(), lab.Config{Dir: r.dir, Workers: 2, Masters: 1, Speed: 400})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	r.lab = l
	l.Cluster().OnCall(r.captureWipeState, nil)
	return r
}

// captureWipeState reads, before the node's power goes, what the erasing has said on it: it is lost
// with the power.
func (kf *killFixture) captureWipeState(c fakes.Call) error {
	if c.Op != fakes.PowerSet {
		return nil
	}
	m := kf.lab.Cluster().Machine(victim)
	for _, name := range m.ListPathsUnder("/run/lifecycle/wipe") {
		if text, err := m.ReadFile(name); err == nil && filepath.Base(name) == "state" {
			kf.mu.Lock()
			kf.states[m.BootID()+"\n"+string(text)] = true
			kf.mu.Unlock()
		}
	}
	return nil
}

// holdCalls makes the matching calls wait for release, so that the run cannot overtake the test.
func (kf *killFixture) holdCalls(matches func(fakes.Call) bool) (isHeld func() bool, release func()) {
	var held atomic.Bool
	released := make(chan struct{})
	kf.lab.Cluster().OnCall(func(c fakes.Call) error {
		if matches(c) {
			held.Store(true)
			<-released
		}
		return kf.captureWipeState(c)
	}, nil)
	release = sync.OnceFunc(func() { close(released) })
	kf.Cleanup(release)
	return held.Load, release
}

// startProcess starts a child process.
func (kf *killFixture) startProcess(args ...string) (*exec.Cmd, *bytes.Buffer) {
	cmd, out := kf.newCommand(args...)
	require.NoError(kf, cmd.Start())
	return cmd, out
}

// newCommand is a child process: this test binary, as ncnctl (see TestMain).
func (kf *killFixture) newCommand(args ...string) (*exec.Cmd, *bytes.Buffer) {
	cmd := exec.CommandContext(kf.Context(), "ncnctl", append([]string{"--site", kf.lab.SiteFile()}, args...)...)
	cmd.Env = append(os.Environ(), hurry)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	return cmd, &out
}

// runNcnctl runs a child process to its end, which must be exit code 0.
func (kf *killFixture) runNcnctl(args ...string) string {
	cmd, out := kf.startProcess(args...)
	require.NoError(kf, cmd.Wait(), out)
	return out.String()
}

func (kf *killFixture) countRecords() int {
	files, _ := filepath.Glob(filepath.Join(kf.dir, "journal", "runs", "*.jsonl"))
	n := 0
	for _, f := range files {
		n += countLines(f)
	}
	return n
}

func (kf *killFixture) isReinstalled() bool { return kf.lab.Cluster().Machine(victim).Generation() > 1 }

func (kf *killFixture) countEvents() int { return countLines(kf.lab.EventsFile()) }

func countLines(file string) int {
	text, _ := os.ReadFile(file)
	return bytes.Count(text, []byte("\n"))
}

// killPoint is when to kill: there are so many records in the journal, and events on the wire.
type killPoint struct{ records, events int }

func (p killPoint) String() string { return fmt.Sprintf("%d records, %d events", p.records, p.events) }

// spreadKillPoints spreads n of them over a run of so many records and events. Records are fine
// where steps are short, events where they are long.
func spreadKillPoints(n, records, firstEvent, events int) []killPoint {
	var all []killPoint
	for i := range n {
		if i%2 == 0 {
			all = append(all, killPoint{records: 1 + i*(records-3)/n})
		} else {
			all = append(all, killPoint{records: 1, events: firstEvent + i*(events-firstEvent)/n})
		}
	}
	return all
}

// TestKillAndResume kills a rebuild with SIGKILL at many moments, and resumes it in a new process:
// it ends where the one that was not killed ends, and has erased once (I5, I12).
func TestKillAndResume(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	whole := newKillFixture(t)
	before := whole.countEvents()
	whole.runNcnctl("rebuild", victim, "--confirm", victim, "--quiet")
	whole.checkEnd()
	records, events := whole.countRecords(), whole.countEvents()
	require.Greater(t, records, 20)

	for _, at := range spreadKillPoints(level.Size(10, 10, 30), records, before, events) {
		t.Run(at.String(), func(t *testing.T) {
			t.Parallel()
			newKillFixture(t).killAndResume(at)
		})
	}
}

// killAndResume kills a rebuild at the point, or at the latest when it reads BSS for the last time.
func (kf *killFixture) killAndResume(at killPoint) {
	var isValidated atomic.Bool
	isAtEnd, release := kf.holdCalls(func(c fakes.Call) bool {
		if c.Name == "csm.validate" && kf.isReinstalled() { // the tests also run before the disruption
			isValidated.Store(true)
		}
		return c.Op == fakes.BSSGet && isValidated.Load()
	})
	cmd, out := kf.startProcess("rebuild", victim, "--confirm", victim)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	isDue := func() bool { return isAtEnd() || kf.countRecords() >= at.records && kf.countEvents() >= at.events }
	for end := time.Now().Add(patience); !isDue(); {
		require.True(kf, time.Now().Before(end), "the moment did not come: %s", out)
		select {
		case err := <-ended:
			require.Fail(kf, "the rebuild ended before the kill", "%v: %s", err, out)
		case <-time.After(500 * time.Microsecond):
		}
	}
	if isAtEnd() {
		require.True(kf, kf.isReinstalled(), "the rebuild was held before its end")
	}
	require.NoError(kf, cmd.Process.Kill())
	require.Error(kf, <-ended)
	release()

	require.Equal(kf, lifecycle.StateOpen, kf.jobState())
	before := kf.runStatus()
	require.Regexp(
		kf,
		`(?m)^Job \S+: rebuild done \(\S+\)$`,
		kf.runNcnctl("continue", victim),
		"continue says what it did",
	)
	if before.State == lifecycle.StateOpen {
		require.Greater(kf, kf.runStatus().Epoch, before.Epoch)
	}
	kf.checkEnd()
}

// A closed pipe and a closed terminal stop a rebuild at its next safe point, and it can be resumed.
// Under nohup(1), a closed terminal changes nothing.
func TestClosedOutputAndHangup(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	// A child process ignores SIGHUP if this process does, as under nohup(1), and does not if this
	// process handles SIGHUP.
	defer signal.Reset(syscall.SIGHUP)

	t.Run("a closed pipe stops the rebuild", func(t *testing.T) {
		r := newKillFixture(t)

		code := r.rebuildAndHangUp(func(_ *os.Process, output *os.File) { require.NoError(t, output.Close()) })

		require.Equal(t, exitFailed, code)
		r.checkStoppedAtSafePoint()
		r.runNcnctl("continue", victim)
		r.checkEnd()
	})

	t.Run("a closed terminal stops the rebuild", func(t *testing.T) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		r := newKillFixture(t)

		code := r.rebuildAndHangUp(func(ncnctl *os.Process, output *os.File) {
			require.NoError(t, ncnctl.Signal(syscall.SIGHUP))
			readUntil(t, output, "Stopping at the next safe point")
		})

		require.Equal(t, exitFailed, code)
		r.checkStoppedAtSafePoint()
		r.runNcnctl("continue", victim)
		r.checkEnd()
	})

	t.Run("a closed terminal changes nothing under nohup", func(t *testing.T) {
		signal.Ignore(syscall.SIGHUP)
		r := newKillFixture(t)

		code := r.rebuildAndHangUp(func(ncnctl *os.Process, _ *os.File) {
			require.NoError(t, ncnctl.Signal(syscall.SIGHUP))
		})

		require.Equal(t, exitOK, code)
		r.checkEnd()
	})
}

// rebuildAndHangUp rebuilds the victim in a child process and returns its exit code. It calls
// hangUp during the first change to the Kubernetes node, and holds that change until hangUp has
// returned. A stop does not interrupt a change, so the process cannot end in the meantime.
func (kf *killFixture) rebuildAndHangUp(hangUp func(ncnctl *os.Process, output *os.File)) int {
	isHeld, release := kf.holdCalls(func(c fakes.Call) bool { return c.Op == fakes.KubePatchNode })
	reader, writer, err := os.Pipe()
	require.NoError(kf, err)
	defer reader.Close()

	cmd, _ := kf.newCommand("rebuild", victim, "--confirm", victim, "--verbose") // each step writes to the pipe
	cmd.Stdout, cmd.Stderr = writer, writer
	require.NoError(kf, cmd.Start())
	require.NoError(kf, writer.Close())
	require.Eventually(kf, isHeld, patience, time.Millisecond, "the node was not cordoned")

	hangUp(cmd.Process, reader)
	release()
	_, _ = io.Copy(io.Discard, reader)
	_ = cmd.Wait()
	return cmd.ProcessState.ExitCode()
}

// checkStoppedAtSafePoint checks that the victim's run is open, and that it was stopped between two
// steps or during the drain.
func (kf *killFixture) checkStoppedAtSafePoint() {
	status := kf.runStatus()
	require.Equal(kf, lifecycle.StateOpen, status.State)
	for _, s := range status.Steps {
		require.False(kf, s.Begun && s.ID != "drain", "step %s was interrupted", s.ID)
	}
}

// readUntil reads up to a line that contains the text, and may discard later lines.
func readUntil(t *testing.T, r io.Reader, text string) {
	t.Helper()
	for lines := bufio.NewScanner(r); !strings.Contains(lines.Text(), text); {
		require.True(t, lines.Scan(), "%q was not said", text)
	}
}

// runStatus returns the state of the victim's run, or the zero Status before its first record.
func (kf *killFixture) runStatus() journal.Status {
	j := journal.NewDir(filepath.Join(kf.dir, "journal"))
	runs, err := j.Find(kf.Context(), journal.Query{Target: victim})
	require.NoError(kf, err)
	if len(runs) == 0 {
		return journal.Status{}
	}
	require.Len(kf, runs, 1)
	s, err := journal.ReadStatus(kf.Context(), j, runs[0].Run)
	require.NoError(kf, err)
	return s
}

func (kf *killFixture) jobState() lifecycle.State {
	jobs, err := job.New(journal.NewDir(filepath.Join(kf.dir, "journal"))).List(kf.Context(), job.Filter{})
	require.NoError(kf, err)
	require.Len(kf, jobs, 1)
	return jobs[0].State
}

// checkEnd checks that the node was rebuilt, once, and that no invariant was broken.
func (kf *killFixture) checkEnd() {
	require.Equal(kf, lifecycle.StateDone, kf.runStatus().State)
	for _, n := range kf.lab.Nodes() {
		want := 1
		if n.Name == victim {
			want = 2
		}
		require.Equal(kf, want, n.Generation, n.Name)
		require.False(kf, n.Armed, n.Name)
		require.True(kf, n.Finished, n.Name)
	}
	kf.checkOneErase()
	require.Equal(kf, lifecycle.StateDone, kf.jobState())
	require.Empty(kf, kf.lab.Violations())
}

// checkOneErase looks at what the erasing has said on the node, and at what came over the wire.
func (kf *killFixture) checkOneErase() {
	kf.mu.Lock()
	defer kf.mu.Unlock()
	require.NotEmpty(kf, kf.states, "nobody saw the erasing")
	boots := map[string]bool{}
	for state := range kf.states {
		boot, said, _ := strings.Cut(state, "\n")
		boots[boot] = true
		require.Equal(kf, 1, strings.Count(said, "erasing\n"), said)
		require.Equal(kf, 1, strings.Count(said, "done\n"), said)
	}
	require.Len(kf, boots, 1, "it was erased on more than one boot")

	events, err := lab.ReadEvents(kf.lab.EventsFile())
	require.NoError(kf, err)
	installed := 0
	for _, e := range events {
		switch {
		case e.Source == lab.World && e.What == lab.Installed && e.Node == victim:
			installed++
		case e.Source == lab.SSH && e.SSH.Command == "ncn.wipe-start":
			require.Equal(kf, victim, e.Node)
		}
	}
	require.Equal(kf, 1, installed)
}
