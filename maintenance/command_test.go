package maintenance_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
)

// localShellRunner runs the commands of plug-ins on this machine, with their records and the boot
// ID in dir. As with sshd, a command goes on when its client is gone.
type localShellRunner struct {
	lifecycle.Runner // for other commands
	dir              string
	afterScript      func()
}

func newLocalShellRunner(t *testing.T, others lifecycle.Runner) *localShellRunner {
	if runtime.GOOS != "linux" {
		t.Skip("the scripts are for Linux")
	}
	s := &localShellRunner{Runner: others, dir: t.TempDir(), afterScript: func() {}}
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "boot"), []byte("1\n"), 0o600))
	return s
}

func (s *localShellRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if !strings.HasPrefix(cmd.Name, "maintenance") {
		return s.Runner.Run(ctx, node, cmd)
	}
	var stdin, stdout bytes.Buffer
	for _, arg := range cmd.Args {
		fmt.Fprintln(&stdin, arg)
	}
	if cmd.Stdin != nil {
		io.Copy(&stdin, cmd.Stdin)
		defer s.afterScript()
	}
	local := strings.NewReplacer("/var/lib", s.dir, "/proc/sys/kernel/random/boot_id", "boot", "sync -f", ":")
	sh := exec.Command("sh", "-c", local.Replace(cmd.Script))
	sh.Dir, sh.Stdin, sh.Stdout = s.dir, strings.NewReader(local.Replace(stdin.String())), &stdout
	sh.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	err := ctx.Err()
	if err != nil {
		return lifecycle.Result{}, err
	}
	ended := make(chan error, 1)
	go func() { ended <- sh.Run() }()
	select {
	case err = <-ended:
	case <-ctx.Done():
		return lifecycle.Result{}, lifecycle.Unknown.Errorf("the connection ended: %w", ctx.Err())
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = &lifecycle.Error{
			Kind: lifecycle.Internal, Err: &lifecycle.ExitError{Command: cmd.Name, Status: exit.ExitCode()},
		}
	}
	return lifecycle.Result{Stdout: stdout.Bytes()}, err
}

func planFromPlugin(t *testing.T, p maintenance.Plugin, task maintenance.Task) (*lifecycle.Plan, lifecycle.Planner) {
	task.Session, task.Action.Plugin = "s1", "firmware"
	steps, err := p.Steps(task)
	require.NoError(t, err)
	plan := &lifecycle.Plan{ID: "r1", Kind: "test", Target: task.Host.Name, Steps: steps}
	return plan, func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return plan, nil
	}
}

// However a script ends, it runs once, its output is kept, and an interruption changes nothing.
func TestCommandOutcomes(t *testing.T) {
	const restart = "echo 2 >boot; "
	for name, tt := range map[string]struct {
		end, check string
		want       lifecycle.State
	}{
		"success":               {"", "", lifecycle.StateDone},
		"failure":               {"exit 3", "", lifecycle.StateFailed},
		"failure, check passes": {"exit 3", "test -e runs", lifecycle.StateFailed},
		"check fails":           {"", "false", lifecycle.StateFailed},
		"reboot returns":        {restart, "grep -q x runs", lifecycle.StateDone},
		"reboot kills": {
			"echo 'kill -TERM 0' >reboot; chmod +x reboot; PATH=.; " + restart + "reboot", "", lifecycle.StateDone,
		},
		"another reboot kills": {restart + "kill -TERM 0", "", lifecycle.StateUnknown},
		"killed, no reboot":    {"kill -TERM 0", "", lifecycle.StateFailed},
		"crash":                {restart + "kill -KILL 0", "", lifecycle.StateUnknown},
		"crash, check passes":  {restart + "kill -KILL 0", "#!/bin/bash\n[[ -e runs ]]", lifecycle.StateDone},
		"crash, check fails":   {restart + "kill -KILL 0", "false", lifecycle.StateFailed},
	} {
		for _, interrupted := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", interrupted ", interrupted), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					site := fakes.New(fakes.Layout{Workers: 1}).Site()
					sh := newLocalShellRunner(t, site.Exec)
					site.Exec = sh
					script := "#!/bin/bash\nprintf x >>runs; cat; cat <<<\"it's stderr\" >&2; " + tt.end
					plan, planner := planFromPlugin(t, maintenance.Command(script, tt.check), maintenance.Task{
						Host:   site.Host("ncn-w001"),
						Action: maintenance.Action{Metadata: map[string]any{"v": `$(id) \n`}},
					})
					j := journal.NewMemory()
					ctx, interrupt := context.WithCancel(t.Context())
					defer interrupt()
					if interrupted {
						sh.afterScript = interrupt
					}
					err := lifecycle.Run(ctx, plan, lifecycle.WithJournal(j))
					if interrupted {
						require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
						err = lifecycle.Resume(t.Context(), "r1", planner, lifecycle.WithJournal(j))
					}
					require.Equal(t, tt.want, lifecycle.StateOf(err), "%v", err)
					runs, _ := os.ReadFile(filepath.Join(sh.dir, "runs"))
					require.Equal(t, "x", string(runs))
					status, err := lifecycle.StatusOf(t.Context(), j, "r1")
					require.NoError(t, err)
					require.Contains(t, status.Steps[0].Message, "v=$(id) \\n\nit's stderr")
				})
			})
		}
	}
}

// The script of an interrupted run still runs on the host when the session continues. The script is
// not run beside it, nor after it.
func TestCommandThatStillRuns(t *testing.T) {
	site := fakes.New(fakes.Layout{Workers: 1}).Site()
	sh := newLocalShellRunner(t, site.Exec)
	site.Exec = sh
	p := maintenance.Command(`echo 'it'"'s begun" >>log; while [ -e log ] && [ ! -e go ]; do sleep 0.1; done`, "")
	plan, planner := planFromPlugin(t, p, maintenance.Task{Host: site.Host("ncn-w001")})
	j := lifecycle.WithJournal(journal.NewMemory())
	readLog := func() string { log, _ := os.ReadFile(filepath.Join(sh.dir, "log")); return string(log) }
	ctx, interrupt := context.WithCancel(t.Context())
	go func() {
		for readLog() == "" && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		interrupt()
	}()
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(lifecycle.Run(ctx, plan, j)))
	waits := lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait {
			assert.NoError(t, os.WriteFile(filepath.Join(sh.dir, "go"), nil, 0o600))
		}
	})
	within, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	require.NoError(t, lifecycle.Resume(within, "r1", planner, j, waits))
	require.Equal(t, "it's begun\n", readLog())
}

func TestRetryRunsAFailedCommandAgain(t *testing.T) {
	w := fakes.NewCluster(t, fakes.Layout{Workers: 1})
	runs := 0
	w.HandleCommand("maintenance.firmware", func(_ *fakes.Machine, _ []string, _ io.Reader, _, stderr io.Writer) error {
		if runs++; runs > 1 {
			return nil
		}
		fmt.Fprintln(stderr, "the file is missing")
		return &lifecycle.ExitError{Status: 2}
	})
	plan, planner := planFromPlugin(t, maintenance.Command("flash", ""),
		maintenance.Task{Host: w.Site().Host("ncn-w001")})
	j := lifecycle.WithJournal(w.Journal())
	require.ErrorContains(t, lifecycle.Run(t.Context(), plan, j), "the file is missing")
	require.NoError(t, lifecycle.Retry(t.Context(), "r1", planner, j))
	require.Equal(t, 2, runs)
}
