package fakessh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/interp"
	"mvdan.cc/sh/v3/syntax"
)

// program is a shell script with its arguments.
type program struct {
	name string // $0
	text string
	args []string
	env  []string // NAME=VALUE: the variables that the parent shell has exported
}

type streams struct {
	in       *os.File
	out, err io.Writer
}

// pidVariable replaces $$, for which the interpreter would return the real process ID.
const pidVariable = "FAKESSH_PID"

// errKilled ends a shell that writes to a pipe without a reader.
var errKilled = errors.New("killed by SIGPIPE")

// runProgram interprets the program to its end, and returns its exit status.
func (sh *shell) runProgram(p program, std streams) int {
	file, err := parseAndSandboxScript(p.text, p.name)
	if err != nil {
		_, _ = fmt.Fprintf(std.err, "%s: %v\n", p.name, err)
		return 2
	}

	env := slices.Concat([]string{ // the last value of a name wins
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "USER=root", "LOGNAME=root", "SHELL=/bin/sh",
		"UID=0", "EUID=0", "GID=0", "TMPDIR=/tmp",
	}, p.env, []string{pidVariable + "=" + strconv.Itoa(sh.pid)})
	runner, err := interp.New(
		interp.Env(expand.ListEnviron(env...)),
		func(r *interp.Runner) error { r.Dir = "/"; return nil }, // interp.Dir would check the real directory
		interp.StdIO(std.in, std.out, std.err),
		func(r *interp.Runner) error { r.Params = p.args; return nil }, // interp.Params would parse options in them
		interp.CallHandler(sh.sandboxBuiltinCommand),
		interp.ExecHandlers(func(interp.ExecHandlerFunc) interp.ExecHandlerFunc { return sh.execCommand }),
		interp.OpenHandler(sh.openFile),
		interp.StatHandler(sh.handleStat),
		interp.AccessHandler(sh.checkFileExists),
		interp.ReadDirHandler2(sh.readDir),
	)
	if err != nil {
		_, _ = fmt.Fprintf(std.err, "%s: %v\n", p.name, err)
		return 2
	}

	err = runner.Run(sh.boot, file)
	var status interp.ExitStatus
	switch {
	case err == nil:
		return 0
	case errors.As(err, &status):
		return int(status)
	case errors.Is(err, errKilled):
		return 128 + 13 // killed by SIGPIPE
	default:
		_, _ = fmt.Fprintf(std.err, "%s: %v\n", p.name, err)
		return 2
	}
}

// parseAndSandboxScript parses a POSIX shell program, and refuses features that would access the
// real machine.
func parseAndSandboxScript(text, name string) (*syntax.File, error) {
	file, err := syntax.NewParser(syntax.Variant(syntax.LangPOSIX)).Parse(strings.NewReader(text), name)
	if err != nil {
		return nil, err
	}
	return file, sandboxScript(file)
}

// sandboxScript replaces $$ by the fake process ID, and returns an error for process substitution
// (which needs a real FIFO), home directories of other users (the real /etc/passwd) and [[ ]] (the
// real user). A POSIX parser does not return the last three, but the interpreter's parsers for eval
// and trap do.
func sandboxScript(file *syntax.File) error {
	var refused error
	refuse := func(pos syntax.Pos, what string) {
		if refused == nil {
			refused = fmt.Errorf("%s: fakessh does not imitate %s", pos, what)
		}
	}

	syntax.Walk(file, func(node syntax.Node) bool {
		switch node := node.(type) {
		case *syntax.ParamExp:
			if node.Param != nil && slices.Contains([]string{"$", "PPID"}, node.Param.Value) {
				node.Short = false
				node.Param.Value = pidVariable
			}
		case *syntax.ProcSubst:
			refuse(node.Pos(), "process substitution")
		case *syntax.TestClause:
			refuse(node.Pos(), "[[ ]]")
		case *syntax.CoprocClause:
			refuse(node.Pos(), "coprocesses")
		case *syntax.Lit:
			if hasTildeUser(node.Value) {
				refuse(node.Pos(), "~user")
			}
		}
		return true
	})
	return refused
}

// hasTildeUser reports whether a literal may be expanded to another user's home directory.
func hasTildeUser(text string) bool {
	for i := range len(text) - 1 {
		startsWord := i == 0 || text[i-1] == ':' || text[i-1] == '='
		precedesName := text[i+1] != '/' && text[i+1] != ':'
		if text[i] == '~' && startsWord && precedesName {
			return true
		}
	}
	return false
}

// sandboxEvalText checks and rewrites the argument of eval or trap, which the interpreter parses
// itself.
func sandboxEvalText(text string) (string, error) {
	if _, err := parseAndSandboxScript(text, "eval"); err != nil {
		return "", err
	}

	file, err := syntax.NewParser().Parse(strings.NewReader(text), "eval") // like the interpreter
	if err != nil {
		return "", err
	}
	if err := sandboxScript(file); err != nil {
		return "", err
	}

	var out strings.Builder
	if err := syntax.NewPrinter().Print(&out, file); err != nil {
		return "", err
	}
	return out.String(), nil
}

// refusedCommand is the name that sandboxBuiltinCommand substitutes for a forbidden command.
// Scripts cannot contain this name.
const refusedCommand = "\x00refused"

// sandboxBuiltinCommand is called before each simple command, including the interpreter's built-in
// ones. Built-in commands that would access the real machine are replaced or refused.
func (sh *shell) sandboxBuiltinCommand(ctx context.Context, args []string) ([]string, error) {
	hc := interp.HandlerCtx(ctx)
	if isBrokenPipe(hc.Stdout) {
		return nil, errKilled
	}

	for args[0] == "command" {
		if len(args) == 1 {
			return []string{"true"}, nil
		}
		if strings.HasPrefix(args[1], "-") {
			return append([]string{"\x00command"}, args[1:]...), nil
		}
		args = args[1:]
	}

	switch name := args[0]; name {
	case "cd":
		if len(args) == 3 && args[1] == "-P" { // the interpreter's cd has no options
			return []string{name, sh.followLinks(resolvePath(hc.Dir, args[2]))}, nil
		}
		return args, nil
	case ":", "break", "continue", "echo", "exec", "exit", "false", "getopts", "printf",
		"read", "readonly", "return", "set", "shift", "true", "unset", "wait":
		return args, nil
	case "[", "test":
		if slices.Contains(args, "-O") || slices.Contains(args, "-G") || slices.Contains(args, "-N") {
			return []string{refusedCommand, name, "fakessh does not imitate -O, -G and -N"}, nil
		}
		return args, nil
	case "export": // the interpreter has it only as a keyword of bash, which eval parses
		for _, arg := range args[1:] {
			if !syntax.ValidName(arg) {
				return []string{refusedCommand, name, "fakessh imitates only export NAME"}, nil
			}
		}
		return []string{"eval", strings.Join(args, " ")}, nil
	case "eval":
		if len(args) == 2 && strings.Contains(args[1], patchScript()) {
			return []string{patchCommand}, nil
		}
		text, err := sandboxEvalText(strings.Join(args[1:], " "))
		if err != nil {
			return []string{refusedCommand, name, err.Error()}, nil //nolint:nilerr // refusedCommand prints the error
		}
		return []string{name, text}, nil
	case "trap":
		if len(args) == 4 && args[2] == "HUP" && args[3] == "TERM" { // signals are not simulated
			return []string{"true"}, nil
		}
		if len(args) < 3 || args[1] == "-" {
			return args, nil
		}
		text, err := sandboxEvalText(args[1])
		if err != nil {
			return []string{refusedCommand, name, err.Error()}, nil //nolint:nilerr // refusedCommand prints the error
		}
		return append([]string{name, text}, args[2:]...), nil
	case "kill", "pwd", "umask": // the prefix hides the interpreter's own version, so execCommand gets the call
		return append([]string{"\x00" + name}, args[1:]...), nil
	default:
		if interp.IsBuiltin(name) {
			return []string{refusedCommand, name, "not found"}, nil
		}
		return args, nil
	}
}

// execCommand runs a simulated command. Unknown commands fail, and never run on the real machine.
func (sh *shell) execCommand(ctx context.Context, args []string) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	hc := interp.HandlerCtx(ctx)
	inv := &invocation{sh: sh, ctx: ctx, args: args[1:], dir: hc.Dir, in: hc.Stdin, out: hc.Stdout, err: hc.Stderr}
	inv.stdin, _ = hc.Stdin.(*os.File)
	if hc.Stdin == nil {
		inv.in = strings.NewReader("")
	}
	if args[0] == refusedCommand {
		_, _ = fmt.Fprintf(hc.Stderr, "sh: %s: %s\n", args[1], args[2])
		return interp.ExitStatus(127)
	}

	if args[0] == patchCommand {
		return sh.simulatePatchScript(inv)
	}

	inv.name = strings.TrimPrefix(args[0], "\x00")
	switch path.Dir(inv.name) {
	case "/bin", "/sbin", "/usr/bin", "/usr/sbin":
		inv.name = path.Base(inv.name)
	}

	run := lookupCommand(inv.name)
	file, err := sh.machine.Stat(inv.name)
	isExecutable := err == nil && file.Mode.IsRegular() && file.Mode&0o111 != 0
	if run == nil && isExecutable {
		run, inv.args = runSh, args // the machines' executable files are shell scripts
	}
	if run == nil {
		_, _ = fmt.Fprintf(hc.Stderr, "sh: %s: not found\n", args[0])
		return interp.ExitStatus(127)
	}

	if status := run(inv); status != 0 {
		return interp.ExitStatus(status)
	}
	return nil
}
