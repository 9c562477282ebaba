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

// localShell runs the commands of actions on this machine, with their records and the boot ID in
// dir. As with sshd, a command continues when its client is gone.
type localShell struct {
	lifecycle.Runner // for other commands
	dir              string
	afterScript      func()
}

// useLocalShell makes the site run its action scripts as real processes.
func (p *program) useLocalShell() *localShell {
	if runtime.GOOS != "linux" {
		p.T.Skip("the scripts are for Linux")
	}

	s := &localShell{Runner: p.Site.Exec, dir: p.T.TempDir(), afterScript: func() {}}
	require.NoError(p.T, os.WriteFile(filepath.Join(s.dir, "boot"), []byte("1\n"), 0o600))
	p.Site.Exec, p.Site.ControllerExec = s, nil
	return s
}

func (s *localShell) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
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
	sh.Dir = s.dir
	sh.Stdin = strings.NewReader(local.Replace(stdin.String()))
	sh.Stdout = &stdout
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

func readFileIfExists(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return string(text)
}

// firmwareSpec returns a maintenance of worker with the script as the action "firmware".
func (p *program) firmwareSpec(script ncn.Script, params map[string]any) ncn.Spec {
	p.addAction("firmware", ncn.Drained).Do = script
	spec := newSpec(ncn.OpMaintain, worker)
	spec.Actions = []ncn.Use{{Name: "firmware", Params: params}}
	return spec
}

// firmwareStep returns the state of the job's first node, and the step of its action "firmware".
func (p *program) firmwareStep() (job.HostState, journal.StepStatus) {
	p.T.Helper()
	status, err := p.Jobs().Get(p.T.Context(), jobID, job.WithSteps)
	require.NoError(p.T, err)
	host := status.Hosts[0]
	at := slices.IndexFunc(host.Steps, func(s journal.StepStatus) bool { return s.ID == "action-firmware" })
	require.GreaterOrEqual(p.T, at, 0, host.Message)
	return host.State, host.Steps[at]
}

// However a script ends, it runs once, its output is kept, and an interruption changes nothing.
func TestScriptOutcomes(t *testing.T) {
	const restart = "echo 2 >boot; " // changes the boot ID
	tests := map[string]struct {
		end, check string
		want       job.HostState
	}{
		"success":               {want: job.HostDone},
		"failure":               {end: "exit 3", want: job.HostFailed},
		"failure, check passes": {end: "exit 3", check: "test -e runs", want: job.HostFailed},
		"check fails":           {check: "false", want: job.HostFailed},
		"reboot returns":        {end: restart, check: "grep -q x runs", want: job.HostDone},
		"reboot kills": {
			end:  "echo 'kill -TERM 0' >reboot; chmod +x reboot; PATH=.; " + restart + "reboot",
			want: job.HostDone,
		},
		"another reboot kills": {end: restart + "kill -TERM 0", want: job.HostUnknown},
		"killed, no reboot":    {end: "kill -TERM 0", want: job.HostFailed},
		"crash":                {end: restart + "kill -KILL 0", want: job.HostUnknown},
		"crash, check passes": {
			end:   restart + "kill -KILL 0",
			check: "#!/bin/bash\n[[ -e runs ]]",
			want:  job.HostDone,
		},
		"crash, check fails": {end: restart + "kill -KILL 0", check: "false", want: job.HostFailed},
	}

	for name, tt := range tests {
		for _, interrupted := range []bool{false, true} {
			name := fmt.Sprint(name, ", interrupted ", interrupted)
			rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				sh := p.useLocalShell()
				script := "#!/bin/bash\nprintf x >>runs; echo $NODE; cat; cat <<<\"it's stderr\" >&2; " + tt.end
				p.submit(p.firmwareSpec(ncn.Script{Run: script, Check: tt.check}, map[string]any{"v": `$(id) \n`}))

				if interrupted {
					ctx, interrupt := context.WithCancel(t.Context())
					defer interrupt()
					sh.afterScript = interrupt
					require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(f.Jobs().Execute(ctx, jobID)))
				}
				err := p.execute()
				state, step := p.firmwareStep()

				require.Equal(t, tt.want, state, "%v", err)
				require.Equal(t, "x", readFileIfExists(sh.dir, "runs"))
				require.Contains(t, step.Message, "ncn-w001\nv=$(id) \\n\nit's stderr")
				require.Equal(t, tt.want != job.HostDone, f.IsCordoned(worker), "only a success uncordons the node")
			})
		}
	}
}

// Without a "#!" line, a later command does not hide the failure of an earlier one.
func TestScriptEndsAtItsFirstFailure(t *testing.T) {
	const stub = "echo 'test $1 = -c || kill -TERM 0' >shutdown; chmod +x shutdown; PATH=.; echo 2 >boot\n"
	tests := map[string]struct {
		script ncn.Script
		want   job.HostState
	}{
		"on the node":       {ncn.Script{Run: "false\ntrue"}, job.HostFailed},
		"on the controller": {ncn.Script{Run: "false\ntrue", On: ncn.Controller}, job.HostFailed},
		"in the check":      {ncn.Script{Run: "true", Check: "false\ntrue"}, job.HostFailed},
		"own interpreter":   {ncn.Script{Run: "#!/bin/sh\nfalse\ntrue"}, job.HostDone},
		"own shutdown":      {ncn.Script{Run: stub + "shutdown -r now"}, job.HostDone},
		"another shutdown":  {ncn.Script{Run: stub + "shutdown -c\nkill -TERM 0"}, job.HostUnknown},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.useLocalShell()

			err := p.runJob(p.firmwareSpec(tt.script, nil))

			state, _ := p.firmwareStep()
			require.Equal(t, tt.want, state, "%v", err)
		})
	}
}

// The script of an interrupted run is still running on the node when the job continues. The job
// waits for it, and does not start it again. This test uses the real clock.
func TestScriptThatStillRuns(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2, Pace: 1000})
	p := newProgram(&rig.Fixture{Cluster: cluster, T: t, Site: cluster.Site()})
	p.Site.SettleTime = time.Millisecond
	p.Site.PollInterval = 10 * time.Millisecond
	sh := p.useLocalShell()
	const script = `echo 'it'"'s begun" >>log; while [ -e log ] && [ ! -e go ]; do sleep 0.1; done`
	p.submit(p.firmwareSpec(ncn.Script{Run: script}, nil))

	// Interrupt the job as soon as the script has started.
	ctx, interrupt := context.WithCancel(t.Context())
	go func() {
		for readFileIfExists(sh.dir, "log") == "" && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		interrupt()
	}()
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(p.Jobs().Execute(ctx, jobID)))

	// Let the script end only when the resumed job is waiting for it.
	p.Site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventWait && e.Step == "action-firmware" {
			assert.NoError(t, os.WriteFile(filepath.Join(sh.dir, "go"), nil, 0o600))
		}
	}
	within, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	require.NoError(t, p.Jobs().Execute(within, jobID))

	require.Equal(t, "it's begun\n", readFileIfExists(sh.dir, "log"))
}

func TestContinueRunsAFailedScriptAgain(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		runs := 0
		f.HandleCommand("action.firmware", func(_ *fakes.Machine, _ []string, _ io.Reader, _, stderr io.Writer) error {
			runs++
			if runs > 1 {
				return nil
			}
			fmt.Fprintln(stderr, "the file is missing")
			return &lifecycle.ExitError{Status: 2}
		})

		require.ErrorContains(t, p.runJob(p.firmwareSpec(ncn.Script{Run: "flash"}, nil)), "the file is missing")

		require.NoError(t, p.continueJob())
		require.Equal(t, 2, runs)
	})
}

func TestScriptGetsItsParamsLineByLine(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("firmware", ncn.Drained).Do = ncn.Script{Run: "install"}
		p.handleScript("action.firmware", exitOK)
		maintain := func(params map[string]any) error {
			return ncn.Maintain(t.Context(), f.Site.Host(worker), ncn.WithAction("firmware", params))
		}

		p.requireRefused(maintain(map[string]any{"version": "1\n2"}), lifecycle.Invalid)

		require.NoError(t, maintain(map[string]any{"version": "1.2 $(reboot)", "slots": []int{1, 2}}))
		require.Equal(t, []string{"action.firmware on ncn-w001: ncn-w001 slots=[1,2] version=1.2 $(reboot)"},
			p.takeRecorded())
	})
}

// A nightly "reboot where needed" must leave the other nodes and their pods alone.
func TestNodeWhoseCheckPassesIsNotDrained(t *testing.T) {
	rig.Run(t, fakes.Layout{Masters: 1, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.removeCSM()
		f.Site.Power = nil
		p.handleScript("action.firmware.check", exitOK)
		spec := p.firmwareSpec(ncn.Script{Run: "reboot", Check: "test ! -e /run/reboot-required"}, nil)

		require.NoError(t, p.runJob(spec))

		require.Empty(t, f.Calls())
	})
}

func TestScriptIsSkippedIfItsCheckPassesAtItsTurn(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("firmware", ncn.Booted).Do = ncn.Script{Run: "flash", Check: "look"}
		p.handleScript("action.firmware.check", exitOK)

		require.NoError(t, p.runJob(newSpec(ncn.OpReboot, worker)))

		_, step := p.firmwareStep()
		require.Equal(t, lifecycle.OutcomeUnchanged, step.Outcome)
	})
}

func TestScriptOnAnotherNodeRunsOnceForEachNodeAndJob(t *testing.T) {
	tests := map[ncn.Phase][]string{
		ncn.BeforeJob: {""}, ncn.BeforeDisruption: {"ncn-w001", "ncn-w002"}, ncn.Off: {"ncn-w001", "ncn-w002"},
	}

	for phase, nodes := range tests {
		rig.Subtest(t, string(phase), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("bmc", phase).Do = ncn.Script{Run: "flash", On: "ncn-w003"}
			p.handleScript("action.bmc", exitOK)
			var want []string
			for _, node := range nodes {
				want = append(want, "action.bmc on ncn-w003: "+node)
			}

			for range 2 {
				require.NoError(t, f.Jobs().Run(t.Context(), newSpec(ncn.OpReboot, "ncn-w001", "ncn-w002")))
				require.Equal(t, want, p.takeRecorded())
			}
		})
	}
}

func TestScriptBeforeDisruptionRunsAgainForAnotherDisruption(t *testing.T) {
	rig.Run(t, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("save", ncn.BeforeDisruption).Do = ncn.Script{Run: "save"}
		p.handleScript("action.save", exitOK)
		repair := rig.FailStep(p.Cluster, "drain", lifecycle.Denied)
		require.ErrorIs(t, p.runJob(newSpec(ncn.OpReboot, worker)), lifecycle.Denied)

		repair()
		require.NoError(t, p.continueJob())

		require.Len(t, p.takeRecorded(), 2)
	})
}

func TestScriptWhoseMachineDoesNotRespond(t *testing.T) {
	rig.Subtest(t, "another node refuses the plan", threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		p.addAction("register", ncn.Booted).Do = ncn.Script{Run: "register", On: "ncn-w003"}
		f.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.Exec && c.Host == "ncn-w003" {
				return lifecycle.Unavailable
			}
			return nil
		}, nil)

		p.requireRefused(ncn.Reboot(t.Context(), f.Site.Host(worker)), lifecycle.Unavailable)
	})
	rig.Subtest(t, "a broken node is rebuilt", threeWorkers(), func(t *testing.T, f *rig.Fixture) {
		p := newProgram(f)
		require.NoError(t, ncn.Backup(t.Context(), f.Site.Host(worker)))
		p.crash(worker)
		p.addAction("save", ncn.BeforeDisruption).Do = ncn.Script{Run: "save"}
		p.addAction("mount", ncn.Booted).Do = ncn.Script{Run: "mount -a"}
		p.handleScript("action.mount", exitOK)

		require.NoError(t, ncn.Rebuild(t.Context(), f.Site.Host(worker), ncn.Worker, ncn.Unreachable()))

		require.Equal(t, []string{"action.mount on ncn-w001: ncn-w001"}, p.takeRecorded())
	})
}

func TestScriptOnTheController(t *testing.T) {
	t.Setenv("LIFECYCLE_TEST_SECRET", "leaked")
	const ran = "ncn-w001\nv=1\n"
	tests := map[string]struct {
		end, check, log string
		want            error
	}{
		"success":      {log: ran, want: nil},
		"failure":      {end: "exit 3", log: ran, want: lifecycle.Internal},
		"check passes": {check: "test -e log", log: ran, want: nil},
		"check fails":  {check: "false", log: ran, want: lifecycle.Internal},
		"not needed":   {check: "true", want: nil},

		"failure, check passes": {end: "exit 3", check: "test -e log", log: ran, want: lifecycle.Internal},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			dir := t.TempDir()
			f.Site.ControllerExec = nil // run real processes
			inDir := "#!/bin/bash\ncd '" + dir + "'\n"
			script := ncn.Script{
				On:  ncn.Controller,
				Run: inDir + "{ echo $NODE$LIFECYCLE_TEST_SECRET; cat; } >>log; " + tt.end,
			}
			if tt.check != "" {
				script.Check = inDir + tt.check
			}

			require.ErrorIs(t, p.runJob(p.firmwareSpec(script, map[string]any{"v": 1})), tt.want)

			require.Equal(t, tt.log, readFileIfExists(dir, "log"))
			require.Equal(t, tt.want != nil, f.IsCordoned(worker), "only a success uncordons the node")
		})
	}
}

// The owner dies after the intent is recorded, and the script has no status.
func TestInterruptedScriptOnTheControllerIsNotRepeatedBlindly(t *testing.T) {
	tests := map[string]struct {
		check string
		want  job.HostState
	}{
		"without a check": {want: job.HostUnknown},
		"with a check":    {check: "test -e log", want: job.HostDone},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			dir := t.TempDir()
			f.Site.ControllerExec = nil // run real processes
			script := ncn.Script{On: ncn.Controller, Run: "cd '" + dir + "' && printf x >>log"}
			if tt.check != "" {
				script.Check = "cd '" + dir + "' && " + tt.check
			}
			p.submit(p.firmwareSpec(script, nil))

			ctx, die := context.WithCancel(t.Context())
			defer die()
			first := f.Journal().Process("first")
			site := *f.Site
			site.Journal = first
			f.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error {
				if readFileIfExists(dir, "log") != "" {
					first.Kill()
					die()
				}
				return nil
			})
			require.ErrorIs(t, job.New(first, ncn.Kind(&site)).Execute(ctx, jobID), lifecycle.Canceled)
			f.Journal().OnAppend(nil)

			err := p.execute()

			state, _ := p.firmwareStep()
			require.Equal(t, tt.want, state, "%v", err)
			require.Equal(t, "x", readFileIfExists(dir, "log"))
		})
	}
}

// A controller is paused before or after any read of the script's record, and wakes up when another
// one has ended the job.
func TestPausedControllerRunsNoScript(t *testing.T) {
	const pauses = 4 // around the two reads before the script
	for pause := range pauses {
		for action, wantRuns := range map[string]int{"continue": 1, "cancel": 0} {
			rig.Subtest(t, fmt.Sprint(action, " in pause ", pause), threeWorkers(), func(t *testing.T, f *rig.Fixture) {
				p := newProgram(f)
				p.handleScript("action.firmware", exitOK)
				p.submit(p.firmwareSpec(ncn.Script{Run: "flash"}, nil))

				first := f.Journal().Process("first")
				site := *f.Site
				site.Journal = first
				passed := 0
				pausePoint := func() {
					passed++
					if passed != pause+1 {
						return
					}
					first.ExpireLeases()
					if action == "cancel" {
						require.NoError(t, f.Jobs().Cancel(t.Context(), jobID, "a mistake"))
					}
					assert.NotEqual(t, lifecycle.StateOpen, lifecycle.StateOf(p.execute()))
					assert.Len(t, p.takeRecorded(), wantRuns, "by the successor")
				}
				site.Exec = rig.ExecFunc(
					func(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
						execution, _ := lifecycle.ExecutionFrom(ctx)
						if execution.Step == "action-firmware" && c.Name == "action-status" {
							pausePoint()
							defer pausePoint()
						}
						return f.Site.Exec.Run(ctx, n, c)
					})

				err := job.New(first, ncn.Kind(&site)).Execute(t.Context(), jobID)

				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
				require.Greater(t, passed, pause)
				require.Empty(t, p.takeRecorded())
			})
		}
	}
}
