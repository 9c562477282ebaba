package maintenance

import (
	"context"
	_ "embed" // for the scripts
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/shell"
)

var (
	//go:embed scripts/run.sh
	runScript string
	//go:embed scripts/status.sh
	statusScript string
)

const (
	recordsDir   = "/var/lib/lifecycle/maintenance/"
	pollInterval = 5 * time.Second
	checkTimeout = 5 * time.Minute // after a restart, while services start
)

// Command returns a plug-in that runs a script on the host: with sh, or with the interpreter of its
// "#!" line. The script reads the action's metadata on standard input, one line key=value for each
// entry, sorted by key. Values that are no strings are written as JSON.
//
// The optional script check gets the same input, changes nothing, and ends with status 0 if the
// effect is in place. If a drained host passes it, the script is skipped. Afterwards the check must
// pass, once the host is up; after a restart the check has 5 minutes.
//
// The script may restart its host, and goes on when the connection or the controller is lost. The
// host records each attempt in /var/lib/lifecycle/maintenance, which must survive a restart. A
// resumed run reads that record: only a retry of the job runs the script again. The outcomes:
//
//   - Status 0 is a success. A shell script that calls reboot, shutdown or `systemctl reboot` by
//     these names has that status also if the restart ends the script.
//   - Another status, or a failed check, is [lifecycle.Internal].
//   - Without a status, as after a crash or any other restart, the check decides. Without a check
//     the error is [lifecycle.Unknown].
//
// The record has the whole output. The last 4 KiB are in the step's message, and thus in the
// journal: a script must print no secrets.
func Command(script, check string) Plugin {
	return Plugin{onHost: true, Steps: func(t Task) ([]lifecycle.Step, error) {
		args, err := formatKeyValueLines(t.Action.Metadata)
		if err != nil {
			return nil, err
		}
		c := scriptAction{Task: t, script: script, check: check, args: args}
		step := t.newActionStep(c.run)
		step.Effect, step.Done = lifecycle.OneShot, c.isDone
		return []lifecycle.Step{step}, nil
	}}
}

// scriptAction is the action of a [Command] on one host.
type scriptAction struct {
	Task
	script, check string
	args          []string
}

// scriptAttempt is the host's record of one execution of the script.
type scriptAttempt struct {
	number    int // from 1; 0 if the script has not run in this session
	status    int
	restarted bool // the host has booted since the script began
	output    string
}

// Exit statuses. At a shutdown, systemd sends SIGTERM and SIGHUP to the processes of a login.
const (
	noStatus       = -1
	statusNotFound = 127 // the script may install the program that its check calls
	statusSIGHUP   = 128 + 1
	statusSIGTERM  = 128 + 15
)

func (a scriptAttempt) wasSignaled() bool {
	return a.status == statusSIGHUP || a.status == statusSIGTERM
}

// wasStepInterrupted reports whether an interrupted driver may have sent the script.
func wasStepInterrupted(ctx context.Context) bool {
	e, _ := lifecycle.ExecutionFrom(ctx)
	return e.Begun
}

func (c scriptAction) isDone(ctx context.Context) (bool, error) {
	last, err := c.waitForScriptExit(ctx, wasStepInterrupted(ctx))
	switch {
	case err != nil:
		return false, err
	case last.number > 0 && wasStepInterrupted(ctx):
		err := c.verifyScriptSucceeded(ctx, last)
		if lifecycle.KindOf(err) == lifecycle.Internal {
			return false, nil // run reports the failure; an error here would mean an unknown outcome
		}
		return err == nil, err
	case c.check == "":
		return last.status == 0, nil
	}
	passed, _, err := c.runCheckScript(ctx)
	return passed, err
}

func (c scriptAction) run(ctx context.Context) error {
	before, err := c.waitForScriptExit(ctx, wasStepInterrupted(ctx))
	if err != nil {
		return err
	}
	if before.number > 0 && wasStepInterrupted(ctx) {
		return c.verifyScriptSucceeded(ctx, before)
	}
	_, runErr := c.Host.Exec(ctx, lifecycle.Command{
		Name:   "maintenance." + c.Action.Plugin,
		Script: "script=" + shell.Quote(wrapForShebang(injectRebootSignalTraps(c.script))) + "\n" + runScript,
		Args:   c.args, Stdin: strings.NewReader("\n" + c.attemptRecordDir(before.number+1) + "\n"),
	})
	if kind := lifecycle.KindOf(runErr); runErr != nil && kind != lifecycle.Internal && kind != lifecycle.Unknown {
		return runErr // nothing was run
	}
	after, err := c.waitForScriptExit(ctx, true)
	switch {
	case err != nil:
		return err
	case after.number > before.number:
		return c.verifyScriptSucceeded(ctx, after)
	case runErr != nil:
		return runErr
	}
	// status 0, but the record is lost
	return c.verifyScriptSucceeded(ctx, scriptAttempt{number: before.number + 1, restarted: true})
}

// waitForScriptExit waits until the plug-in is not running on the host, and returns the last
// attempt. A restarting host may refuse logins and kill commands.
func (c scriptAction) waitForScriptExit(ctx context.Context, mayRestart bool) (a scriptAttempt, err error) {
	read := lifecycle.Command{
		Name: "maintenance-status", Script: statusScript,
		Args: []string{c.pluginRecordsDir(), url.PathEscape(c.Session)}, ReadOnly: true,
	}
	err = lifecycle.Wait(ctx, "the result of "+c.Action.Plugin, pollInterval, actionTimeout,
		func(ctx context.Context) (bool, string, error) {
			out, err := c.Host.Exec(ctx, read)
			switch {
			case errors.Is(err, lifecycle.Unknown):
				return false, "the connection was lost", nil
			case err != nil && mayRestart:
				return false, "", lifecycle.Unavailable.Errorf("the host may be restarting: %w", err)
			case err != nil:
				return false, "", err
			}
			var running bool
			head, output, _ := strings.Cut(string(out.Stdout), "\n")
			if _, err := fmt.Sscan(head, &running, &a.number, &a.status, &a.restarted); err != nil {
				return false, "", lifecycle.Unknown.Errorf("the record %.80q is damaged: look at %s", head,
					c.pluginRecordsDir())
			}
			a.output = strings.TrimSpace(strings.ToValidUTF8(output, "?"))
			return !running, "the script still runs", nil
		})
	return a, err
}

// verifyScriptSucceeded returns nil if the attempt has succeeded. The output goes into the step's
// message.
func (c scriptAction) verifyScriptSucceeded(ctx context.Context, a scriptAttempt) error {
	if a.wasSignaled() || a.status == noStatus || a.status == 0 && c.check != "" {
		if err := c.Host.WaitUntilUp(ctx); err != nil {
			return fmt.Errorf("%w%s", err, c.formatOutputTail(a))
		}
		again, err := c.waitForScriptExit(ctx, true)
		if err != nil {
			return err
		}
		if again.number == a.number {
			a = again
		}
	}
	result := fmt.Sprintf("the script ended with status %d", a.status)
	if a.status == noStatus {
		result = "the script left no exit status"
	} else if a.wasSignaled() && a.restarted {
		a.status, result = noStatus, "a restart of the host ended the script"
	}
	fail := func(kind lifecycle.Kind, more string) error {
		return lifecycle.Errorf(kind, "maintenance.Command", c.Host.Name, "%s%s%s", result, more, c.formatOutputTail(a))
	}
	switch {
	case a.status == noStatus && c.check == "":
		return fail(lifecycle.Unknown,
			", and has no check: look at the host before you continue, which runs the script again")
	case a.status != noStatus && a.status != 0:
		return fail(lifecycle.Internal, "")
	case c.check != "":
		if err := c.waitUntilCheckPasses(ctx, a.restarted); err != nil {
			return fail(lifecycle.KindOf(err), ", but "+err.Error())
		}
		result += ", and the check passed"
	}
	lifecycle.SetStepMessage(ctx, result+c.formatOutputTail(a))
	return nil
}

// waitUntilCheckPasses returns an error unless the check passes. After a restart, the check is
// retried.
func (c scriptAction) waitUntilCheckPasses(ctx context.Context, restarted bool) error {
	began := time.Now()
	return lifecycle.Wait(ctx, "the check of "+c.Action.Plugin, pollInterval, actionTimeout,
		func(ctx context.Context) (bool, string, error) {
			passed, why, err := c.runCheckScript(ctx)
			if err == nil && !passed && (!restarted || time.Since(began) > checkTimeout) {
				err = lifecycle.Internal.Errorf("%s", why)
			}
			return passed, why, err
		})
}

func (c scriptAction) runCheckScript(ctx context.Context) (passed bool, why string, err error) {
	out, err := c.Host.Exec(ctx, lifecycle.Command{
		Name: "maintenance." + c.Action.Plugin + ".check", Script: wrapForShebang(c.check), Args: c.args,
		ReadOnly: true,
	})
	if exit, ok := errors.AsType[*lifecycle.ExitError](err); ok && exit.Status <= statusNotFound {
		return false, fmt.Sprintf("the check ended with status %d: %s", exit.Status,
			quoteOutputTail(append(out.Stdout, out.Stderr...))), nil
	}
	return err == nil, "", err
}

func (c scriptAction) pluginRecordsDir() string { return recordsDir + url.PathEscape(c.Action.Plugin) }

func (c scriptAction) attemptRecordDir(number int) string {
	return fmt.Sprintf("%s/%s.%d", c.pluginRecordsDir(), url.PathEscape(c.Session), number)
}

func (c scriptAction) formatOutputTail(a scriptAttempt) string {
	if a.output == "" {
		return ""
	}
	return "; " + c.attemptRecordDir(a.number) + "/output ends with:\n" + a.output
}

// wrapForShebang returns shell text that obeys the script's "#!" line. The script is no file,
// because many hosts mount /var and /tmp with noexec.
func wrapForShebang(script string) string {
	first, _, _ := strings.Cut(script, "\n")
	interpreter, ok := strings.CutPrefix(first, "#!")
	if !ok {
		return script
	}
	return "exec " + interpreter + " /dev/fd/3 3<<'END_OF_LIFECYCLE_PLUGIN'\n" + script + "\nEND_OF_LIFECYCLE_PLUGIN\n"
}

// restartTraps wraps the commands that restart a host. Once the script has called one, the signal
// of the shutdown is its regular end. Before that, the signal means that somebody interrupted the
// script.
const restartTraps = `reboot() { trap 'exit 0' HUP TERM; (unset -f reboot; reboot "$@"); }; ` +
	`shutdown() { trap 'exit 0' HUP TERM; (unset -f shutdown; shutdown "$@"); }; ` +
	`systemctl() { case " $* " in *" reboot "*) trap 'exit 0' HUP TERM ;; esac; (unset -f systemctl; systemctl "$@"); }; `

var shellShebangPattern = regexp.MustCompile(`^#!.*[/ ](ba|da)?sh( .*)?\n`)

// injectRebootSignalTraps adds restartTraps to a shell script, and keeps its line numbers.
func injectRebootSignalTraps(script string) string {
	first := shellShebangPattern.FindString(script)
	if first == "" && strings.HasPrefix(script, "#!") {
		return script
	}
	return first + restartTraps + script[len(first):]
}
