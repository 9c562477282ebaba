package actions_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// ownShell runs the commands of actions on this machine, with their records and the boot ID in dir.
// As with sshd, a command continues when its client is gone.
type ownShell struct {
	lifecycle.Runner // for other commands
	dir              string
	afterScript      func()
}

func (w *ownWorld) useLocalShell() *ownShell {
	if runtime.GOOS != "linux" {
		w.t.Skip("the scripts are for Linux")
	}
	s := &ownShell{Runner: w.site.Exec, dir: w.t.TempDir(), afterScript: func() {}}
	require.NoError(w.t, os.WriteFile(filepath.Join(s.dir, "boot"), []byte("1\n"), 0o600))
	w.site.Exec, w.site.ControllerExec = s, nil
	return s
}

func (s *ownShell) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if !strings.HasPrefix(cmd.Name, "action") {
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

func ownReadFile(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return string(text)
}

// firmwareSpec returns a maintenance of ownWorker with the script as the action "firmware".
func (w *ownWorld) firmwareSpec(script ncn.Script, params map[string]any) ncn.Spec {
	w.addAction("firmware", ncn.Drained).Do = script
	spec := ownSpec(ncn.OpMaintain, ownWorker)
	spec.Actions = []ncn.Use{{Name: "firmware", Params: params}}
	return spec
}

// firmwareStep returns the state of ownJob's first host, and the step of its action "firmware".
func (w *ownWorld) firmwareStep() (job.HostState, journal.StepStatus) {
	w.t.Helper()
	status, err := w.jobs().Get(w.t.Context(), ownJob, job.WithSteps)
	require.NoError(w.t, err)
	host := status.Hosts[0]
	at := slices.IndexFunc(host.Steps, func(s journal.StepStatus) bool { return s.ID == "action-firmware" })
	require.GreaterOrEqual(w.t, at, 0, host.Message)
	return host.State, host.Steps[at]
}

// However a script ends, it runs once, its output is kept, and an interruption changes nothing.
func TestScriptOutcomes(t *testing.T) {
	const restart = "echo 2 >boot; "
	for name, tt := range map[string]struct {
		end, check string
		want       job.HostState
	}{
		"success":               {"", "", job.HostDone},
		"failure":               {"exit 3", "", job.HostFailed},
		"failure, check passes": {"exit 3", "test -e runs", job.HostFailed},
		"check fails":           {"", "false", job.HostFailed},
		"reboot returns":        {restart, "grep -q x runs", job.HostDone},
		"reboot kills": {
			"echo 'kill -TERM 0' >reboot; chmod +x reboot; PATH=.; " + restart + "reboot", "", job.HostDone,
		},
		"another reboot kills": {restart + "kill -TERM 0", "", job.HostUnknown},
		"killed, no reboot":    {"kill -TERM 0", "", job.HostFailed},
		"crash":                {restart + "kill -KILL 0", "", job.HostUnknown},
		"crash, check passes":  {restart + "kill -KILL 0", "#!/bin/bash\n[[ -e runs ]]", job.HostDone},
		"crash, check fails":   {restart + "kill -KILL 0", "false", job.HostFailed},
	} {
		for _, interrupted := range []bool{false, true} {
			ownCase(t, fmt.Sprint(name, ", interrupted ", interrupted), ownWorker, func(t *testing.T, w *ownWorld) {
				sh := w.useLocalShell()
				script := "#!/bin/bash\nprintf x >>runs; echo $NODE; cat; cat <<<\"it's stderr\" >&2; " + tt.end
				w.submit(w.firmwareSpec(ncn.Script{Run: script, Check: tt.check}, map[string]any{"v": `$(id) \n`}))
				if interrupted {
					ctx, interrupt := context.WithCancel(t.Context())
					defer interrupt()
					sh.afterScript = interrupt
					require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(w.jobs().Execute(ctx, ownJob)))
				}
				err := w.execute()
				state, step := w.firmwareStep()
				require.Equal(t, tt.want, state, "%v", err)
				require.Equal(t, "x", ownReadFile(sh.dir, "runs"))
				require.Contains(t, step.Message, "ncn-w001\nv=$(id) \\n\nit's stderr")
				require.Equal(t, tt.want != job.HostDone, w.isCordoned(ownWorker))
			})
		}
	}
}

// Without a "#!" line, a later command does not hide the failure of an earlier one.
func TestScriptEndsAtItsFirstFailure(t *testing.T) {
	const stub = "echo 'test $1 = -c || kill -TERM 0' >shutdown; chmod +x shutdown; PATH=.; echo 2 >boot\n"
	for name, tt := range map[string]struct {
		script ncn.Script
		want   job.HostState
	}{
		"on the node":       {ncn.Script{Run: "false\ntrue"}, job.HostFailed},
		"on the controller": {ncn.Script{Run: "false\ntrue", On: ncn.Controller}, job.HostFailed},
		"in the check":      {ncn.Script{Run: "true", Check: "false\ntrue"}, job.HostFailed},
		"own interpreter":   {ncn.Script{Run: "#!/bin/sh\nfalse\ntrue"}, job.HostDone},
		"own shutdown":      {ncn.Script{Run: stub + "shutdown -r now"}, job.HostDone},
		"another shutdown":  {ncn.Script{Run: stub + "shutdown -c\nkill -TERM 0"}, job.HostUnknown},
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			w.useLocalShell()
			err := w.run(w.firmwareSpec(tt.script, nil))
			state, _ := w.firmwareStep()
			require.Equal(t, tt.want, state, "%v", err)
		})
	}
}

// The script of an interrupted run still runs on the node when the job continues. The script is not
// run beside it, nor after it.
func TestScriptThatStillRuns(t *testing.T) {
	c := fakes.NewCluster(t, fakes.Layout{Workers: 2, Pace: 1000})
	w := &ownWorld{Cluster: c, t: t, site: c.Site()}
	w.site.SettleTime = time.Millisecond
	w.site.PollInterval = 10 * time.Millisecond
	sh := w.useLocalShell()
	const script = `echo 'it'"'s begun" >>log; while [ -e log ] && [ ! -e go ]; do sleep 0.1; done`
	w.submit(w.firmwareSpec(ncn.Script{Run: script}, nil))
	ctx, interrupt := context.WithCancel(t.Context())
	go func() {
		for ownReadFile(sh.dir, "log") == "" && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		interrupt()
	}()
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(w.jobs().Execute(ctx, ownJob)))
	w.site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait && e.Step == "action-firmware" {
			assert.NoError(t, os.WriteFile(filepath.Join(sh.dir, "go"), nil, 0o600))
		}
	}
	within, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	require.NoError(t, w.jobs().Execute(within, ownJob))
	require.Equal(t, "it's begun\n", ownReadFile(sh.dir, "log"))
}

func TestContinueRunsAFailedScriptAgain(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		runs := 0
		w.HandleCommand("action.firmware", func(_ *fakes.Machine, _ []string, _ io.Reader, _, stderr io.Writer) error {
			runs++
			if runs > 1 {
				return nil
			}
			fmt.Fprintln(stderr, "the file is missing")
			return &lifecycle.ExitError{Status: 2}
		})
		require.ErrorContains(t, w.run(w.firmwareSpec(ncn.Script{Run: "flash"}, nil)), "the file is missing")
		require.NoError(t, w.continueJob())
		require.Equal(t, 2, runs)
	})
}

func TestScriptGetsItsParamsLineByLine(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		w.addAction("firmware", ncn.Drained).Do = ncn.Script{Run: "install"}
		w.handleScript("action.firmware", ownStatus(0))
		maintain := func(params map[string]any) error {
			return ncn.Maintain(t.Context(), w.host(ownWorker), ncn.WithAction("firmware", params))
		}
		w.requireRefused(maintain(map[string]any{"version": "1\n2"}), lifecycle.Invalid)
		require.NoError(t, maintain(map[string]any{"version": "1.2 $(reboot)", "slots": []int{1, 2}}))
		require.Equal(t, []string{"action.firmware on ncn-w001: ncn-w001 slots=[1,2] version=1.2 $(reboot)"},
			w.takeNotes())
	})
}

// A nightly "reboot where needed" must leave the other nodes and their pods alone.
func TestNodeWhoseCheckPassesIsNotDrained(t *testing.T) {
	ownPlayOn(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, w *ownWorld) {
		w.removeCSM()
		w.site.Power = nil
		w.handleScript("action.firmware.check", ownStatus(0))
		require.NoError(
			t,
			w.run(w.firmwareSpec(ncn.Script{Run: "reboot", Check: "test ! -e /run/reboot-required"}, nil)),
		)
		require.Empty(t, w.Calls())
	})
}

func TestScriptIsSkippedIfItsCheckPassesAtItsTurn(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		w.addAction("firmware", ncn.Booted).Do = ncn.Script{Run: "flash", Check: "look"}
		w.handleScript("action.firmware.check", ownStatus(0))
		require.NoError(t, w.run(ownSpec(ncn.OpReboot, ownWorker)))
		_, step := w.firmwareStep()
		require.Equal(t, lifecycle.OutcomeUnchanged, step.Outcome)
	})
}

func TestScriptOnAnotherNodeRunsOnceForEachNodeAndJob(t *testing.T) {
	for phase, nodes := range map[ncn.Phase][]string{
		ncn.BeforeJob: {""}, ncn.BeforeDisruption: {"ncn-w001", "ncn-w002"}, ncn.Off: {"ncn-w001", "ncn-w002"},
	} {
		ownCase(t, string(phase), ownWorker, func(t *testing.T, w *ownWorld) {
			w.addAction("bmc", phase).Do = ncn.Script{Run: "flash", On: "ncn-w003"}
			w.handleScript("action.bmc", ownStatus(0))
			var want []string
			for _, node := range nodes {
				want = append(want, "action.bmc on ncn-w003: "+node)
			}
			for range 2 {
				require.NoError(t, w.jobs().Run(t.Context(), ownSpec(ncn.OpReboot, "ncn-w001", "ncn-w002")))
				require.Equal(t, want, w.takeNotes())
			}
		})
	}
}

func TestScriptBeforeDisruptionRunsAgainForAnotherDisruption(t *testing.T) {
	ownPlay(t, ownWorker, func(t *testing.T, w *ownWorld) {
		w.addAction("save", ncn.BeforeDisruption).Do = ncn.Script{Run: "save"}
		w.handleScript("action.save", ownStatus(0))
		heal := w.failStep("drain")
		require.Error(t, w.run(ownSpec(ncn.OpReboot, ownWorker)))
		heal()
		require.NoError(t, w.continueJob())
		require.Len(t, w.takeNotes(), 2)
	})
}

func TestScriptWhoseMachineDoesNotRespond(t *testing.T) {
	ownCase(t, "another node refuses the plan", ownWorker, func(t *testing.T, w *ownWorld) {
		w.addAction("register", ncn.Booted).Do = ncn.Script{Run: "register", On: "ncn-w003"}
		w.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.Exec && c.Host == "ncn-w003" {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)
		w.requireRefused(ncn.Reboot(t.Context(), w.host(ownWorker)), lifecycle.Unavailable)
	})
	ownCase(t, "a broken node is rebuilt", ownWorker, func(t *testing.T, w *ownWorld) {
		require.NoError(t, ncn.Backup(t.Context(), w.host(ownWorker)))
		w.crash(ownWorker)
		w.addAction("save", ncn.BeforeDisruption).Do = ncn.Script{Run: "save"}
		w.addAction("mount", ncn.Booted).Do = ncn.Script{Run: "mount -a"}
		w.handleScript("action.mount", ownStatus(0))
		require.NoError(t, ncn.Rebuild(t.Context(), w.host(ownWorker), ncn.Worker, ncn.Unreachable()))
		require.Equal(t, []string{"action.mount on ncn-w001: ncn-w001"}, w.takeNotes())
	})
}

func TestScriptOnTheController(t *testing.T) {
	t.Setenv("LIFECYCLE_TEST_SECRET", "leaked")
	const ran = "ncn-w001\nv=1\n"
	for name, tt := range map[string]struct {
		end, check, log string
		want            error
	}{
		"success":      {"", "", ran, nil},
		"failure":      {"exit 3", "", ran, lifecycle.Internal},
		"check passes": {"", "test -e log", ran, nil},
		"check fails":  {"", "false", ran, lifecycle.Internal},
		"not needed":   {"", "true", "", nil},

		"failure, check passes": {"exit 3", "test -e log", ran, lifecycle.Internal},
	} {
		ownCase(t, name, ownWorker, func(t *testing.T, w *ownWorld) {
			dir := t.TempDir()
			w.site.ControllerExec = nil // run real processes
			inDir := "#!/bin/bash\ncd '" + dir + "'\n"
			script := ncn.Script{
				On:  ncn.Controller,
				Run: inDir + "{ echo $NODE$LIFECYCLE_TEST_SECRET; cat; } >>log; " + tt.end,
			}
			if tt.check != "" {
				script.Check = inDir + tt.check
			}
			require.ErrorIs(t, w.run(w.firmwareSpec(script, map[string]any{"v": 1})), tt.want)
			require.Equal(t, tt.log, ownReadFile(dir, "log"))
			require.Equal(t, tt.want != nil, w.isCordoned(ownWorker))
		})
	}
}

// The owner dies after the intent is recorded, and the script has no status.
func TestInterruptedScriptOnTheControllerIsNotRepeatedBlindly(t *testing.T) {
	for check, want := range map[string]job.HostState{"": job.HostUnknown, "test -e log": job.HostDone} {
		ownCase(t, "check "+check, ownWorker, func(t *testing.T, w *ownWorld) {
			dir := t.TempDir()
			w.site.ControllerExec = nil // run real processes
			script := ncn.Script{On: ncn.Controller, Run: "cd '" + dir + "' && printf x >>log"}
			if check != "" {
				script.Check = "cd '" + dir + "' && " + check
			}
			w.submit(w.firmwareSpec(script, nil))
			ctx, die := context.WithCancel(t.Context())
			defer die()
			first, site := w.Journal().Process("first"), *w.site
			site.Journal = first
			w.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error {
				if ownReadFile(dir, "log") != "" {
					first.Kill()
					die()
				}
				return nil
			})
			require.Error(t, job.New(first, ncn.Kind(&site)).Execute(ctx, ownJob))
			w.Journal().OnAppend(nil)

			err := w.execute()
			state, _ := w.firmwareStep()
			require.Equal(t, want, state, "%v", err)
			require.Equal(t, "x", ownReadFile(dir, "log"))
		})
	}
}

// A controller is paused before or after any read of the script's record, and wakes up when another
// one has ended the job.
func TestPausedControllerRunsNoScript(t *testing.T) {
	const pauses = 4 // around the two reads before the script
	for pause := range pauses {
		for action, wantRuns := range map[string]int{"continue": 1, "cancel": 0} {
			ownCase(t, fmt.Sprint(action, " in pause ", pause), ownWorker, func(t *testing.T, w *ownWorld) {
				w.handleScript("action.firmware", ownStatus(0))
				w.submit(w.firmwareSpec(ncn.Script{Run: "flash"}, nil))
				first, site := w.Journal().Process("first"), *w.site
				site.Journal = first
				passed := 0
				pass := func() {
					passed++
					if passed != pause+1 {
						return
					}
					first.ExpireLeases()
					if action == "cancel" {
						require.NoError(t, w.jobs().Cancel(t.Context(), ownJob, "a mistake"))
					}
					assert.NotEqual(t, lifecycle.StateOpen, lifecycle.StateOf(w.execute()))
					assert.Len(t, w.takeNotes(), wantRuns, "by the successor")
				}
				site.Exec = rig.ExecFunc(
					func(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
						if e, _ := lifecycle.ExecutionFrom(
							ctx,
						); e.Step == "action-firmware" &&
							c.Name == "action-status" {
							pass()
							defer pass()
						}
						return w.site.Exec.Run(ctx, n, c)
					})
				err := job.New(first, ncn.Kind(&site)).Execute(t.Context(), ownJob)
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
				require.Greater(t, passed, pause)
				require.Empty(t, w.takeNotes())
			})
		}
	}
}
