package maintenance_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// planFromWork returns a plan with the step of a plug-in on ncn-w001.
func planFromWork(work ncn.Work, params map[string]any) *lifecycle.Plan {
	steps, _ := work.Steps(ncn.Task{
		Job: "s1", Name: "firmware", Phase: ncn.Drained, Node: lifecycle.Node{Name: "ncn-w001"}, Params: params,
	}, nil)
	steps[0].ID = "firmware"
	return &lifecycle.Plan{ID: "r1", Kind: "test", Target: "ncn-w001", Steps: steps}
}

// runPluginSteps runs the step of a plug-in, as a session does.
func runPluginSteps(t *testing.T, work ncn.Work, params map[string]any) (journal.Status, error) {
	t.Helper()
	j := journal.NewMemory()
	err := engine.Run(t.Context(), planFromWork(work, params), engine.WithJournal(j))
	status, lost := journal.ReadStatus(t.Context(), j, "r1")
	require.NoError(t, lost)
	return status, err
}

// A plug-in gets numbers as the session has them: the version 1.10 is not 1.1.
func TestNumbersInMetadata(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 1}, func(ctx context.Context, t *testing.T, s *testCluster) {
		var got []string
		s.HandleCommand("action.install",
			func(_ *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
				got = args
				return nil
			})
		m := s.newSessionService(ctx, s.Journal())
		m.Site.Actions = []ncn.Action{newPlugin("install", ncn.Drained, ncn.Script{Run: "install"})}
		session := mustParseSession(t, twoHosts)
		require.NoError(t,
			session.Merge(
				[]byte(
					`{"actions": [{"plugin": "install", "type": "host", "metadata": {"version": 1.10, "volume": 9007199254740993}}]}`,
				),
			))
		id, err := m.jobs().Submit(ctx, session)
		require.NoError(t, err)
		require.Equal(t, "MAINTENANCE_DONE", waitForSession(t, m, id))
		require.Equal(t, []string{"ncn-w001", "version=1.10", "volume=9007199254740993"}, got)
	})
}

// The example in Python installs once, and its refusal is told.
func TestProgram(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("python3 is not installed")
	}
	folder := t.TempDir()
	p := maintenance.Program("testdata/firmware.py", folder)
	for _, want := range []lifecycle.Outcome{lifecycle.OutcomeDone, lifecycle.OutcomeUnchanged} {
		status, err := runPluginSteps(t, p, map[string]any{"version": "1.2"})
		require.NoError(t, err)
		require.Equal(t, want, status.Steps[0].Outcome)
	}
	installed, err := os.ReadFile(filepath.Join(folder, "ncn-w001"))
	require.NoError(t, err)
	require.Equal(t, "1.2", string(installed))
	_, err = runPluginSteps(t, p, map[string]any{"version": "broken"})
	require.ErrorContains(t, err, "the BMC refuses this firmware")
	_, err = runPluginSteps(t, maintenance.Program("testdata/missing"), nil)
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestProgramThatIsDoneLeavesItsHostInService(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
		done := newPlugin("flash", ncn.Drained, maintenance.Program("/bin/sh", "-c", `echo '{"done": true}'`))
		site := siteWithPlugins(s.Cluster, done)
		site.ControllerExec = nil // run real processes
		require.NoError(t, newJobs(site).Run(ctx, newSession("default", site.Actions, "ncn-w001")))
		require.Empty(t, s.Calls())
	})
}

// A program ends with the process that runs it, and so do the program's children: the next process
// may run the program again.
func TestProgramOfAKilledProcess(t *testing.T) {
	const variable = "LIFECYCLE_TEST_PROGRAM"
	if file := os.Getenv(variable); file != "" {
		_, err := runPluginSteps(t, maintenance.Program(file), nil)
		require.NoError(t, err)
		return
	}
	folder := t.TempDir()
	program, alive := filepath.Join(folder, "program"), filepath.Join(folder, "alive")
	require.NoError(t, syscall.Mkfifo(alive, 0o600))
	require.NoError(t, os.WriteFile(program, []byte(`#!/bin/sh
case $(cat) in *'"do":"check"'*) echo '{"done": false}'; exit;; esac
(echo begun; sleep 600) >'`+alive+`'
`), 0o700))
	process := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	process.Env = append(os.Environ(), variable+"="+program)
	require.NoError(t, process.Start())
	open, err := os.Open(alive)
	require.NoError(t, err)
	defer open.Close()
	begun := make([]byte, len("begun\n"))
	_, err = io.ReadFull(open, begun)
	require.NoError(t, err)
	require.NoError(t, process.Process.Kill())
	require.Error(t, process.Wait())
	require.NoError(t, open.SetReadDeadline(time.Now().Add(5*time.Minute)))
	_, err = open.Read(begun)
	require.ErrorIs(t, err, io.EOF, "the program's children still run")
}

// A download whose content is not the pinned one is not kept, and no action begins.
func TestPinnedDownload(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 1}, func(ctx context.Context, t *testing.T, s *testCluster) {
		m := s.newSessionService(ctx, s.Journal())
		m.Source, m.DownloadDir = echoSource{}, t.TempDir()
		const url = "https://example.org/sw.tar.gz"
		good := sha256.Sum256([]byte(url))
		for pin, want := range map[string]string{
			hex.EncodeToString(good[:]):                     "MAINTENANCE_DONE",
			hex.EncodeToString(bytes.Repeat([]byte{1}, 32)): "MAINTENANCE_FAILED",
		} {
			session := mustParseSession(t, twoHosts)
			session.Download = []string{url + "#sha256=" + pin}
			id, err := m.jobs().Submit(ctx, session)
			require.NoError(t, err)
			require.Equal(t, want, waitForSession(t, m, id))
			files, err := os.ReadDir(filepath.Join(m.DownloadDir, "maintenance-"+id))
			require.NoError(t, err)
			require.Equal(t, want == "MAINTENANCE_DONE", len(files) == 1)
			require.Equal(t, want == "MAINTENANCE_DONE", len(s.clearFailures()) == 3)
		}
		for _, bad := range []string{
			"sw.tar.gz", "https://example.org/", "https://me:secret@example.org/a", "https://example.org/a#sha256=12",
			"file:///etc/shadow",
		} {
			session := mustParseSession(t, twoHosts)
			session.Download = []string{bad}
			_, err := m.jobs().Submit(ctx, session)
			require.ErrorIs(t, err, lifecycle.Invalid, bad)
			require.NotContains(t, err.Error(), "secret")
		}
	})
}

// pluginArchive is a source whose every file is a tar.gz with one executable file.
type pluginArchive struct{ name, program string }

func (a pluginArchive) toTarGz(t *testing.T) []byte {
	t.Helper()
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	w := tar.NewWriter(z)
	require.NoError(t, w.WriteHeader(&tar.Header{Name: a.name, Mode: 0o755, Size: int64(len(a.program))}))
	_, err := io.WriteString(w, a.program)
	require.NoError(t, errors.Join(err, w.Close(), z.Close()))
	return out.Bytes()
}

type fixedSource []byte

func (s fixedSource) Copy(_ context.Context, _ string, w io.Writer, _ int64) error {
	_, err := w.Write(s)
	return err
}

// A session brings its plug-in in a pinned archive, where the service allows that. Nothing else in
// an archive is run.
func TestPluginFromAnArchive(t *testing.T) {
	const program = "#!/bin/sh\nread request\ncase $request in *'\"do\":\"check\"'*) echo '{\"done\": false}' ;; *) " +
		"echo \"$request\" >>\"$0.ran\" ;; esac\n"
	for name, tt := range map[string]struct {
		file          string
		allow, pin    bool
		refused, want string
	}{
		"brought":      {"plugins/flash", true, true, "", "MAINTENANCE_DONE"},
		"not allowed":  {"plugins/flash", false, true, "no plug-in", ""},
		"not pinned":   {"plugins/flash", true, false, "no plug-in", ""},
		"another name": {"plugins/other", true, true, "", "MAINTENANCE_FAILED"},
		"path climbs":  {"../../../flash", true, true, "", "MAINTENANCE_DONE"},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, fakes.Layout{Workers: 1}, func(ctx context.Context, t *testing.T, s *testCluster) {
				content := pluginArchive{tt.file, program}.toTarGz(t)
				m := s.newSessionService(ctx, s.Journal())
				m.Source, m.DownloadDir, m.ArchivePlugins = fixedSource(content), t.TempDir(), tt.allow
				m.Site.ControllerExec = nil // run real processes
				session := mustParseSession(t, twoHosts)
				session.Hosts = []string{"ncn-w001"}
				session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}
				session.Download = []string{"https://example.org/tools.tar.gz"}
				if tt.pin {
					session.Download[0] += fmt.Sprintf("#sha256=%x", sha256.Sum256(content))
				}
				id, err := m.jobs().Submit(ctx, session)
				if tt.refused != "" {
					require.ErrorContains(t, err, tt.refused)
					return
				}
				require.NoError(t, err)
				require.Equal(t, tt.want, waitForSession(t, m, id))
				ran, _ := os.ReadFile(filepath.Join(m.DownloadDir, "maintenance-"+id, ".plugins", "flash.ran"))
				require.Equal(t, tt.want == "MAINTENANCE_DONE",
					bytes.Count(ran, []byte("\n")) == 1 && bytes.Contains(ran, []byte(`"host":"ncn-w001"`)), "%s", ran)
				s.assertNoHostCordoned(t)
			})
		})
	}
}

// A plug-in may be called like a step of the run that it is part of.
func TestPluginNamedLikeAStep(t *testing.T) {
	const program = "#!/bin/sh\nread request\ncase $request in *'\"do\":\"check\"'*) echo '{\"done\": false}' ;; esac\n"
	for _, name := range []string{"drain", "verify", "uncordon", "download", "wipe", "final-disarm"} {
		runInSynctest(t, fakes.Layout{Workers: 2}, func(ctx context.Context, t *testing.T, s *testCluster) {
			content := pluginArchive{"plugins/" + name, program}.toTarGz(t)
			m := s.newSessionService(ctx, s.Journal())
			m.Workflows = map[string]ncn.Spec{"rebuild": {Op: ncn.OpRebuild, Role: ncn.Worker}}
			m.Source, m.DownloadDir, m.ArchivePlugins = fixedSource(content), t.TempDir(), true
			m.Site.ControllerExec = nil // run real processes
			for _, workflow := range []string{"default", "rebuild"} {
				session := mustParseSession(t, twoHosts)
				session.Workflow, session.Hosts = workflow, []string{"ncn-w001"}
				session.Actions = []maintenance.Action{
					{Plugin: name, Type: maintenance.ActionPre}, {Plugin: name, Type: maintenance.ActionHost},
				}
				session.Download = []string{
					fmt.Sprintf("https://example.org/tools.tar.gz#sha256=%x", sha256.Sum256(content)),
				}
				id, err := m.jobs().Submit(ctx, session)
				require.NoError(t, err)
				require.Equal(t, "MAINTENANCE_DONE", waitForSession(t, m, id), "%s in %s", name, workflow)
			}
		})
	}
}

// A program that another process still has open for writing is started a moment later.
func TestProgramThatIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "flash")
		f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY, 0o700)
		require.NoError(t, err)
		_, err = io.WriteString(f, "#!/bin/sh\necho '{\"done\": true}'\n")
		require.NoError(t, err)
		time.AfterFunc(time.Second, func() { _ = f.Close() })
		_, err = runPluginSteps(t, maintenance.Program(file), nil)
		require.NoError(t, err)
	})
}
