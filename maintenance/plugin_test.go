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
	status, readErr := journal.ReadStatus(t.Context(), j, "r1")
	require.NoError(t, readErr)
	return status, err
}

// A plug-in gets numbers as the session has them: the version 1.10 is not 1.1.
func TestNumbersInMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 1})
		var got []string
		cluster.HandleCommand("action.install",
			func(_ *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
				got = args
				return nil
			})
		service := cluster.newSessionService(ctx, cluster.Journal())
		service.Site.Actions = []ncn.Action{newPlugin("install", ncn.Drained, ncn.Script{Run: "install"})}
		session := sessionForAllWorkers(t)
		const change = `{"actions": [
			{"plugin": "install", "type": "host", "metadata": {"version": 1.10, "volume": 9007199254740993}}
		]}`
		require.NoError(t, session.Merge([]byte(change)))

		id, err := service.jobs().Submit(ctx, session)
		require.NoError(t, err)

		require.Equal(t, "MAINTENANCE_DONE", waitForSession(t, service, id))
		require.Equal(t, []string{"ncn-w001", "version=1.10", "volume=9007199254740993"}, got)
	})
}

// The Python example installs its firmware only once, and its errors are reported.
func TestProgram(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("python3 is not installed")
	}
	dir := t.TempDir()
	p := maintenance.Program("testdata/firmware.py", dir)

	for _, want := range []lifecycle.Outcome{lifecycle.OutcomeDone, lifecycle.OutcomeUnchanged} {
		status, err := runPluginSteps(t, p, map[string]any{"version": "1.2"})
		require.NoError(t, err)
		require.Equal(t, want, status.Steps[0].Outcome)
	}
	installed, err := os.ReadFile(filepath.Join(dir, "ncn-w001"))
	require.NoError(t, err)
	require.Equal(t, "1.2", string(installed))

	_, err = runPluginSteps(t, p, map[string]any{"version": "broken"})
	require.ErrorContains(t, err, "the BMC refuses this firmware")

	_, err = runPluginSteps(t, maintenance.Program("testdata/missing"), nil)
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestProgramThatIsDoneLeavesItsHostInService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 2})
		done := newPlugin("flash", ncn.Drained, maintenance.Program("/bin/sh", "-c", `echo '{"done": true}'`))
		site := siteWithPlugins(cluster, done)
		site.ControllerExec = nil // run real processes

		require.NoError(t, newJobs(site).Run(ctx, newSession(defaultWorkflow, site.Actions, "ncn-w001")))

		require.Empty(t, cluster.Calls())
	})
}

// A program ends with the process that runs it, and so do the program's children: the next process
// may run the program again.
func TestProgramOfAKilledProcess(t *testing.T) {
	const variable = "LIFECYCLE_TEST_PROGRAM"
	// The test binary runs itself as the controller that is killed.
	if file := os.Getenv(variable); file != "" {
		_, err := runPluginSteps(t, maintenance.Program(file), nil)
		require.NoError(t, err)
		return
	}

	// The program's child keeps a named pipe open for as long as it is alive.
	dir := t.TempDir()
	program, alive := filepath.Join(dir, "program"), filepath.Join(dir, "alive")
	require.NoError(t, syscall.Mkfifo(alive, 0o600))
	require.NoError(t, os.WriteFile(program, []byte(`#!/bin/sh
case $(cat) in *'"do":"check"'*) echo '{"done": false}'; exit;; esac
(echo begun; sleep 600) >'`+alive+`'
`), 0o700))

	process := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	process.Env = append(os.Environ(), variable+"="+program)
	require.NoError(t, process.Start())
	pipe, err := os.Open(alive)
	require.NoError(t, err)
	defer pipe.Close()
	begun := make([]byte, len("begun\n"))
	_, err = io.ReadFull(pipe, begun)
	require.NoError(t, err)

	require.NoError(t, process.Process.Kill())
	require.Error(t, process.Wait())

	require.NoError(t, pipe.SetReadDeadline(time.Now().Add(5*time.Minute)))
	_, err = pipe.Read(begun)
	require.ErrorIs(t, err, io.EOF, "the program's children still run")
}

// A download whose content is not the pinned one is not kept, and no action begins.
func TestPinnedDownload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 1})
		service := cluster.newSessionService(ctx, cluster.Journal())
		service.Source = echoSource{}
		service.DownloadDir = t.TempDir()
		const url = "https://example.org/sw.tar.gz"
		good := sha256.Sum256([]byte(url))
		tests := []struct {
			pin                    []byte
			wantState              string
			wantFiles, wantActions int
		}{
			{pin: good[:], wantState: "MAINTENANCE_DONE", wantFiles: 1, wantActions: 3},
			{pin: bytes.Repeat([]byte{1}, sha256.Size), wantState: "MAINTENANCE_FAILED"},
		}

		for _, tt := range tests {
			session := sessionForAllWorkers(t)
			session.Download = []string{url + "#sha256=" + hex.EncodeToString(tt.pin)}

			id, err := service.jobs().Submit(ctx, session)
			require.NoError(t, err)

			require.Equal(t, tt.wantState, waitForSession(t, service, id))
			files, err := os.ReadDir(filepath.Join(service.DownloadDir, "maintenance-"+id))
			require.NoError(t, err)
			require.Len(t, files, tt.wantFiles)
			require.Len(t, cluster.takeCompleted(), tt.wantActions)
		}

		invalidURLs := []string{
			"sw.tar.gz", "https://example.org/", "https://me:secret@example.org/a", "https://example.org/a#sha256=12",
			"file:///etc/shadow",
		}
		for _, bad := range invalidURLs {
			session := sessionForAllWorkers(t)
			session.Download = []string{bad}
			_, err := service.jobs().Submit(ctx, session)
			require.ErrorIs(t, err, lifecycle.Invalid, bad)
			require.NotContains(t, err.Error(), "secret")
		}
	})
}

// pluginArchive describes a tar.gz file with one executable.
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

// fixedSource returns the same content for every URL.
type fixedSource []byte

func (s fixedSource) Copy(_ context.Context, _ string, w io.Writer, _ int64) error {
	_, err := w.Write(s)
	return err
}

// A session can supply its plug-in in a pinned archive, if the service allows that. Nothing else in
// an archive is run.
func TestPluginFromAnArchive(t *testing.T) {
	const program = "#!/bin/sh\nread request\ncase $request in *'\"do\":\"check\"'*) echo '{\"done\": false}' ;; *) " +
		"echo \"$request\" >>\"$0.ran\" ;; esac\n"
	tests := map[string]struct {
		file          string
		allow, pin    bool
		refused, want string
		wantRuns      int
	}{
		"supplied":       {file: "plugins/flash", allow: true, pin: true, want: "MAINTENANCE_DONE", wantRuns: 1},
		"not allowed":    {file: "plugins/flash", pin: true, refused: "no plug-in", want: ""},
		"not pinned":     {file: "plugins/flash", allow: true, refused: "no plug-in", want: ""},
		"another name":   {file: "plugins/other", allow: true, pin: true, want: "MAINTENANCE_FAILED"},
		"path traversal": {file: "../../../flash", allow: true, pin: true, want: "MAINTENANCE_DONE", wantRuns: 1},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				cluster := newTestCluster(t, fakes.Layout{Workers: 1})
				content := pluginArchive{tt.file, program}.toTarGz(t)
				service := cluster.newSessionService(ctx, cluster.Journal())
				service.Source = fixedSource(content)
				service.DownloadDir = t.TempDir()
				service.ArchivePlugins = tt.allow
				service.Site.ControllerExec = nil // run real processes

				session := sessionForAllWorkers(t)
				session.Hosts = []string{"ncn-w001"}
				session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}
				session.Download = []string{"https://example.org/tools.tar.gz"}
				if tt.pin {
					session.Download[0] += fmt.Sprintf("#sha256=%x", sha256.Sum256(content))
				}

				id, err := service.jobs().Submit(ctx, session)

				if tt.refused != "" {
					require.ErrorContains(t, err, tt.refused)
					return
				}
				require.NoError(t, err)
				require.Equal(t, tt.want, waitForSession(t, service, id))
				ran, _ := os.ReadFile(filepath.Join(service.DownloadDir, "maintenance-"+id, ".plugins", "flash.ran"))
				require.Equal(t, tt.wantRuns, bytes.Count(ran, []byte("\n")), "%s", ran)
				require.Equal(t, tt.wantRuns, bytes.Count(ran, []byte(`"host":"ncn-w001"`)), "%s", ran)
				cluster.requireNoHostCordoned(t)
			})
		})
	}
}

// A plug-in may have the same name as a built-in step.
func TestPluginNamedLikeAStep(t *testing.T) {
	const program = "#!/bin/sh\nread request\ncase $request in *'\"do\":\"check\"'*) echo '{\"done\": false}' ;; esac\n"
	for _, name := range []string{"drain", "verify", "uncordon", "download", "wipe", "final-disarm"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				cluster := newTestCluster(t, fakes.Layout{Workers: 2})
				content := pluginArchive{"plugins/" + name, program}.toTarGz(t)
				service := cluster.newSessionService(ctx, cluster.Journal())
				service.Workflows = map[string]ncn.Spec{"rebuild": {Op: ncn.OpRebuild, Role: ncn.Worker}}
				service.Source = fixedSource(content)
				service.DownloadDir = t.TempDir()
				service.ArchivePlugins = true
				service.Site.ControllerExec = nil // run real processes

				for _, workflow := range []string{defaultWorkflow, "rebuild"} {
					session := sessionForAllWorkers(t)
					session.Workflow = workflow
					session.Hosts = []string{"ncn-w001"}
					session.Actions = []maintenance.Action{
						{Plugin: name, Type: maintenance.ActionPre}, {Plugin: name, Type: maintenance.ActionHost},
					}
					session.Download = []string{
						fmt.Sprintf("https://example.org/tools.tar.gz#sha256=%x", sha256.Sum256(content)),
					}

					id, err := service.jobs().Submit(ctx, session)
					require.NoError(t, err)
					require.Equal(t, "MAINTENANCE_DONE", waitForSession(t, service, id), "%s in %s", name, workflow)
				}
			})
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
