package fakessh

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"mvdan.cc/sh/v3/interp"

	"github.com/ncnkit/lifecycle/internal/clock"
)

// runSetsid simulates `setsid sh FILE [ARG]...`. Like the real setsid in a script, it does not
// fork, so the background job is the program itself. Like all simulated processes, the program
// outlives the session and ends when the machine goes down.
func runSetsid(inv *invocation) int {
	if len(inv.args) < 2 || inv.args[0] != "sh" {
		return inv.failUnsupportedArgs()
	}
	inner := *inv
	inner.name = "sh"
	inner.args = inv.args[1:]
	return runSh(&inner)
}

// runSh simulates `sh FILE [ARG]...` or `sh -c TEXT`, and the same with bash.
func runSh(inv *invocation) int {
	if len(inv.args) == 2 && inv.args[0] == "-c" {
		return inv.runInChildShell(program{name: inv.name, text: inv.args[1]})
	}
	if len(inv.args) == 0 || strings.HasPrefix(inv.args[0], "-") {
		return inv.failUnsupportedArgs()
	}

	text, err := inv.sh.machine.ReadFile(inv.absPath(inv.args[0]))
	if err != nil {
		return inv.failWithMessage(2, "0: cannot open %s: %s", inv.args[0], errnoText(err))
	}
	return inv.runInChildShell(program{name: inv.args[0], text: string(text), args: inv.args[1:]})
}

// runInChildShell runs a program in a new shell.
func (inv *invocation) runInChildShell(p program) int {
	release, ok := inv.sh.server.holdOpenUntilReleased()
	if !ok {
		return 128 + 15 // killed by SIGTERM
	}
	defer release()

	for name, v := range interp.HandlerCtx(inv.ctx).Env.Each {
		if v.Exported && v.IsSet() {
			p.env = append(p.env, name+"="+v.String())
		}
	}

	child := inv.sh.newChildShell()
	defer child.unregisterProcess()
	return child.runProgram(p, streams{in: inv.stdin, out: inv.out, err: inv.err})
}

// runKill simulates `kill -0 PID`.
func runKill(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "-0" {
		return inv.failUnsupportedArgs()
	}
	pid, err := strconv.Atoi(inv.args[1])
	if err != nil {
		return inv.failWithMessage(2, "Illegal number: %s", inv.args[1])
	}

	if !inv.sh.server.procs.isAlive(inv.sh.machine, pid) {
		return inv.failWithMessage(1, "No such process")
	}
	return 0
}

// runSleep simulates `sleep SECONDS`.
func runSleep(inv *invocation) int {
	if len(inv.args) != 1 {
		return inv.failUnsupportedArgs()
	}
	seconds, err := strconv.ParseFloat(inv.args[0], 64)
	isInvalid := err != nil || seconds < 0
	if isInvalid {
		return inv.failWithMessage(1, "invalid time interval '%s'", inv.args[0])
	}

	_ = clock.Sleep(inv.ctx, min(time.Duration(seconds*float64(time.Second)), maxSleep))
	return 0
}

// runHostname simulates `hostname`.
func runHostname(inv *invocation) int {
	if len(inv.args) != 0 {
		return inv.failUnsupportedArgs()
	}

	name, err := inv.sh.machine.ReadFile("/etc/hostname")
	if err != nil {
		return inv.failWithMessage(1, "%s", errnoText(err))
	}
	inv.printf("%s\n", strings.TrimSpace(string(name)))
	return 0
}

// runPwd simulates `pwd`.
func runPwd(inv *invocation) int {
	if len(inv.args) != 0 {
		return inv.failUnsupportedArgs()
	}
	inv.printf("%s\n", inv.dir)
	return 0
}

// runUmask simulates `umask` and `umask MODE` with an octal mode.
func runUmask(inv *invocation) int {
	if len(inv.args) == 0 {
		inv.printf("%04o\n", inv.sh.umask.Load())
		return 0
	}
	if len(inv.args) > 1 {
		return inv.failUnsupportedArgs()
	}

	mode, err := strconv.ParseUint(inv.args[0], 8, 12)
	if err != nil {
		return inv.failUnsupportedArgs()
	}
	inv.sh.umask.Store(uint32(mode))
	return 0
}

// runCommandBuiltin simulates `command -v NAME`.
func runCommandBuiltin(inv *invocation) int {
	if len(inv.args) != 2 || inv.args[0] != "-v" {
		return inv.failUnsupportedArgs()
	}

	name := inv.args[1]
	switch {
	case slices.Contains([]string{"kill", "pwd", "umask", "printf", "read"}, name):
		inv.printf("%s\n", name)
	case lookupCommand(name) != nil && !interp.IsBuiltin(name):
		inv.printf("/usr/bin/%s\n", name)
	default:
		return 127
	}
	return 0
}
