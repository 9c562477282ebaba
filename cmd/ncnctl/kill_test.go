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
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

const victim = "ncn-w001"

// killFixture is a lab in which a child process rebuilds the victim.
type killFixture struct {
	*testing.T
	lab *lab.Lab
	dir string

	mu         sync.Mutex
	wipeStates map[string]bool // boot ID and wipe state file, at each power command
}

func newKillFixture(t *testing.T) *killFixture {
	fixture := &killFixture{T: t, dir: filepath.Join(t.TempDir(), "lab"), wipeStates: map[string]bool{}}
	l, err := lab.Start(t.Context(), lab.Config{Dir: fixture.dir, Workers: 2, Masters: 1, Speed: 400})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	fixture.lab = l
	l.Cluster().OnCall(fixture.captureWipeState, nil)
	return fixture
}

// captureWipeState saves the node's wipe state file before a power command, because /run does not
// survive a power-off.
func (kf *killFixture) captureWipeState(c fakes.Call) error {
	if c.Op != fakes.PowerSet {
		return nil
	}

	m := kf.lab.Cluster().Machine(victim)
	for _, name := range m.ListPathsUnder("/run/lifecycle/wipe") {
		if text, err := m.ReadFile(name); err == nil && filepath.Base(name) == "state" {
			kf.mu.Lock()
			kf.wipeStates[m.BootID()+"\n"+string(text)] = true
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

// newCommand prepares a child process that runs this test binary as ncnctl (see TestMain).
func (kf *killFixture) newCommand(args ...string) (*exec.Cmd, *bytes.Buffer) {
	cmd := exec.CommandContext(kf.Context(), "ncnctl", append([]string{"--site", kf.lab.SiteFile()}, args...)...)
	cmd.Env = append(os.Environ(), noRaceSleep)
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

// killPoint is reached once the journal and the lab's event log have at least these lengths.
type killPoint struct{ records, events int }

func (p killPoint) String() string { return fmt.Sprintf("%d records, %d events", p.records, p.events) }

// spreadKillPoints spreads n points over a run. It alternates between journal records, which cover
// short steps well, and events, which reach into long steps.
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

// A rebuild is killed with SIGKILL at many points, and resumed in a new process. It must reach the
// same result as an uninterrupted rebuild, and erase the node only once (I5, I12).
func TestKillAndResume(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	baseline := newKillFixture(t)
	before := baseline.countEvents()
	baseline.runNcnctl("rebuild", victim, "--confirm", victim, "--quiet")
	baseline.checkRebuiltOnce()
	records, events := baseline.countRecords(), baseline.countEvents()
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

	isDue := func() bool {
		if isAtEnd() {
			return true
		}
		return kf.countRecords() >= at.records && kf.countEvents() >= at.events
	}
	for end := time.Now().Add(waitTimeout); !isDue(); {
		require.True(kf, time.Now().Before(end), "the kill point was not reached: %s", out)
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
	output := kf.runNcnctl("continue", victim)

	require.Regexp(kf, `(?m)^Job \S+: rebuild done \(\S+\)$`, output)
	if before.State == lifecycle.StateOpen {
		require.Greater(kf, kf.runStatus().Epoch, before.Epoch)
	}
	kf.checkRebuiltOnce()
}

// A closed pipe and a closed terminal stop a rebuild at its next safe point, and it can be resumed.
// Under nohup(1), a closed terminal changes nothing.
func TestClosedOutputAndHangup(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	// A child process ignores SIGHUP if this process does, as under nohup(1), and does not if this
	// process handles SIGHUP.
	defer signal.Reset(syscall.SIGHUP)

	t.Run("a closed pipe stops the rebuild", func(t *testing.T) {
		fixture := newKillFixture(t)

		code := fixture.rebuildAndHangUp(func(_ *os.Process, output *os.File) { require.NoError(t, output.Close()) })

		require.Equal(t, exitFailed, code)
		fixture.checkStoppedAtSafePoint()
		fixture.runNcnctl("continue", victim)
		fixture.checkRebuiltOnce()
	})

	t.Run("a closed terminal stops the rebuild", func(t *testing.T) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
		fixture := newKillFixture(t)

		code := fixture.rebuildAndHangUp(func(ncnctl *os.Process, output *os.File) {
			require.NoError(t, ncnctl.Signal(syscall.SIGHUP))
			readUntil(t, output, "Stopping at the next safe point")
		})

		require.Equal(t, exitFailed, code)
		fixture.checkStoppedAtSafePoint()
		fixture.runNcnctl("continue", victim)
		fixture.checkRebuiltOnce()
	})

	t.Run("a closed terminal changes nothing under nohup", func(t *testing.T) {
		signal.Ignore(syscall.SIGHUP)
		fixture := newKillFixture(t)

		code := fixture.rebuildAndHangUp(func(ncnctl *os.Process, _ *os.File) {
			require.NoError(t, ncnctl.Signal(syscall.SIGHUP))
		})

		require.Equal(t, exitOK, code)
		fixture.checkRebuiltOnce()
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
	require.Eventually(kf, isHeld, waitTimeout, time.Millisecond, "the node was not cordoned")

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
		require.True(t, lines.Scan(), "%q was not printed", text)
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

// checkRebuiltOnce checks that only the victim was rebuilt, exactly once, and that no invariant was
// violated.
func (kf *killFixture) checkRebuiltOnce() {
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

// checkOneErase checks that the wipe state files and the event log show a single wipe.
func (kf *killFixture) checkOneErase() {
	kf.mu.Lock()
	defer kf.mu.Unlock()
	require.NotEmpty(kf, kf.wipeStates, "no wipe was observed")
	boots := map[string]bool{}
	for state := range kf.wipeStates {
		boot, wipeState, _ := strings.Cut(state, "\n")
		boots[boot] = true
		require.Equal(kf, 1, strings.Count(wipeState, "erasing\n"), wipeState)
		require.Equal(kf, 1, strings.Count(wipeState, "done\n"), wipeState)
	}
	require.Len(kf, boots, 1, "it was erased on more than one boot")

	events, err := labtest.ReadEvents(kf.lab.EventsFile())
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
