package fakessh

import (
	"strconv"
	"strings"
	"time"

	"mvdan.cc/sh/v3/interp"

	"github.com/ncnkit/lifecycle/internal/clock"
)

// runSetsid simulates `setsid sh FILE [ARG]...`. Like the real setsid in a script, it does not
// fork, so the background job is the program itself. Like all simulated processes, the program
// outlives the session and ends when the machine goes down.
func runSetsid(c *invocation) int {
	if len(c.args) < 2 || c.args[0] != "sh" {
		return c.failUnsupportedArgs()
	}
	inner := *c
	inner.name, inner.args = "sh", c.args[1:]
	return runSh(&inner)
}

// runSh simulates `sh FILE [ARG]...` or `sh -c TEXT`, and the same with bash.
func runSh(c *invocation) int {
	if len(c.args) == 2 && c.args[0] == "-c" {
		return c.runInChildShell(program{name: c.name, text: c.args[1]})
	}
	if len(c.args) == 0 || strings.HasPrefix(c.args[0], "-") {
		return c.failUnsupportedArgs()
	}
	text, err := c.sh.m.ReadFile(c.absPath(c.args[0]))
	if err != nil {
		return c.failWithMessage(2, "0: cannot open %s: %s", c.args[0], errnoText(err))
	}
	return c.runInChildShell(program{name: c.args[0], text: string(text), args: c.args[1:]})
}

// runInChildShell runs a program in a new shell.
func (inv *invocation) runInChildShell(p program) int {
	release, ok := inv.sh.s.holdOpenUntilReleased()
	if !ok {
		return 128 + 15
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
func runKill(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "-0" {
		return c.failUnsupportedArgs()
	}
	pid, err := strconv.Atoi(c.args[1])
	if err != nil {
		return c.failWithMessage(2, "Illegal number: %s", c.args[1])
	}
	if !c.sh.s.procs.isAlive(c.sh.m, pid) {
		return c.failWithMessage(1, "No such process")
	}
	return 0
}

// runSleep simulates `sleep SECONDS`.
func runSleep(c *invocation) int {
	if len(c.args) != 1 {
		return c.failUnsupportedArgs()
	}
	seconds, err := strconv.ParseFloat(c.args[0], 64)
	if err != nil || seconds < 0 {
		return c.failWithMessage(1, "invalid time interval '%s'", c.args[0])
	}
	_ = clock.Sleep(c.ctx, min(time.Duration(seconds*float64(time.Second)), maxSleep))
	return 0
}

// runHostname simulates `hostname`.
func runHostname(c *invocation) int {
	if len(c.args) != 0 {
		return c.failUnsupportedArgs()
	}
	name, err := c.sh.m.ReadFile("/etc/hostname")
	if err != nil {
		return c.failWithMessage(1, "%s", errnoText(err))
	}
	c.printf("%s\n", strings.TrimSpace(string(name)))
	return 0
}

// runPwd simulates `pwd`.
func runPwd(c *invocation) int {
	if len(c.args) != 0 {
		return c.failUnsupportedArgs()
	}
	c.printf("%s\n", c.dir)
	return 0
}

// runUmask simulates `umask` and `umask MODE` with an octal mode.
func runUmask(c *invocation) int {
	if len(c.args) == 0 {
		c.printf("%04o\n", c.sh.umask.Load())
		return 0
	}
	mode, err := strconv.ParseUint(c.args[0], 8, 12)
	if err != nil || len(c.args) > 1 {
		return c.failUnsupportedArgs()
	}
	c.sh.umask.Store(uint32(mode))
	return 0
}

// runCommandBuiltin simulates `command -v NAME`.
func runCommandBuiltin(c *invocation) int {
	if len(c.args) != 2 || c.args[0] != "-v" {
		return c.failUnsupportedArgs()
	}
	name := c.args[1]
	switch {
	case name == "kill" || name == "pwd" || name == "umask" || name == "printf" || name == "read":
		c.printf("%s\n", name)
	case lookupCommand(name) != nil && !interp.IsBuiltin(name):
		c.printf("/usr/bin/%s\n", name)
	default:
		return 127
	}
	return 0
}
