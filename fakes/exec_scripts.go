package fakes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/userscript"
	"github.com/ncnkit/lifecycle/ncn"
)

// exitError is the nonzero exit status of a simulated script.
type exitError struct{ status int }

func (e *exitError) Error() string { return "exit status " + strconv.Itoa(e.status) }

// errorFromStatus returns nil for the exit status 0.
func errorFromStatus(status int) error {
	if status == 0 {
		return nil
	}
	return &exitError{status}
}

// isWriteCommand reports whether the command of that name changes anything.
func isWriteCommand(name string) bool { return scripts[name].traits&reads == 0 }

// simulateScript simulates the script of that name. The caller holds the lock.
func (c *Cluster) simulateScript(
	m *Machine, call *Call, cmd lifecycle.Command, stdin io.Reader, stdout, stderr io.Writer,
) error {
	row, isKnown := scripts[cmd.Name]
	if !isKnown {
		return c.callHandler(m, call, cmd, stdin, stdout, stderr)
	}
	r := &scriptRun{Machine: m, call: call, args: cmd.Args, stdin: stdin, stdout: stdout, stderr: stderr}
	row.simulate(r)
	return r.err
}

// SimulateScript simulates a script for an SSH server. stdin has the arguments, a line each, and
// then the input. If isSimulated is false, it has read nothing, and the server must run the script.
func (m machineInternals) SimulateScript(
	ctx context.Context, name string, stdin io.Reader, stdout, stderr io.Writer,
) (status int, isSimulated bool) {
	if row, isKnown := scripts[name]; !isKnown || row.traits&runsInLab != 0 {
		return 0, false
	}
	cmd := lifecycle.Command{Name: name, Args: readLines(stdin)}

	// A killed client sends only some of the arguments, which must fail the script, not the server.
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case runtime.Error:
			fmt.Fprintf(stderr, "sh: %s: cannot run with the arguments %q: %v\n", name, cmd.Args, cause)
			status, isSimulated = 2, true
		default:
			panic(cause) //nolint:forbidigo // passes on a panic that bad arguments do not explain
		}
	}()

	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	err := m.cluster.simulateScript(m.Machine, &Call{Name: name, ctx: ctx}, cmd, strings.NewReader(""), stdout, stderr)
	if exit, ok := errors.AsType[*exitError](err); ok {
		return exit.status, true
	}
	if err != nil {
		return 255, true
	}
	return 0, true
}

func readLines(r io.Reader) []string {
	text, _ := io.ReadAll(r) // fails only if the client has gone
	return strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
}

// callHandler runs a command of [Cluster.HandleCommand]. The caller holds the lock.
func (c *Cluster) callHandler(
	m *Machine, call *Call, cmd lifecycle.Command, stdin io.Reader, stdout, stderr io.Writer,
) error {
	f := c.commands[cmd.Name]
	if f == nil && slices.Contains(patchCommands, cmd.Name) {
		f = simulatePatchScript
	}
	if f == nil {
		fmt.Fprintf(stderr, "sh: %s: unknown command in the fake cluster; add it with Cluster.HandleCommand\n",
			cmd.Name)
		return &exitError{127}
	}

	cmd.Args = userscript.ArgsWithoutText(cmd)
	defer m.recordRestartCommand(*call) // the command may take long
	m.runningCommands = append(m.runningCommands, call)
	defer func() {
		m.runningCommands = slices.DeleteFunc(m.runningCommands, func(other *Call) bool { return other == call })
	}()

	if strings.HasPrefix(cmd.Name, "action.") && cmd.Stdin != nil && call.Host != ncn.Controller {
		return m.runActionScript(f, cmd.Args, stdin)
	}
	c.mu.Unlock()
	defer c.mu.Lock()
	err := f(m, cmd.Args, stdin, stdout, stderr)
	hasNoStatus := lifecycle.KindOf(err) == lifecycle.Internal && !errors.As(err, new(*lifecycle.ExitError))
	if hasNoStatus && strings.HasPrefix(cmd.Name, "check.") { // the script has failed, and not the runner
		return fmt.Errorf("%w%.0w", err, &lifecycle.ExitError{Command: cmd.Name, Status: 1})
	}
	return err
}

// printIdentityAndState simulates inspect.sh.
func (m *Machine) printIdentityAndState(identityFile string, w io.Writer) {
	if f := m.files[identityFile]; f != nil {
		installed := cmp.Or(f.BirthTime, f.ModTime)
		fmt.Fprintf(w, "xname %s\ninstalled %d.%09d\n", bytes.TrimSpace(f.Data), installed.Unix(),
			installed.Nanosecond())
	}
	if identityFile == "" {
		m.printKubeadmIdentity(w)
	}
	fmt.Fprintf(w, "uuid %s\nboot %s\nuptime %d\nhostname %s\ncmdline %s\n", m.uuid, m.bootID, m.uptime(),
		m.node.Name, m.cmdline)

	if m.isCloudInitRunning() {
		fmt.Fprintln(w, "cloud-init running")
	} else {
		fmt.Fprintln(w, "cloud-init finished")
	}
	if m.files["/run/systemd/shutdown/scheduled"] != nil {
		fmt.Fprintln(w, "system stopping")
	}
	if hasUnit := m.hasEtcdUnit(); hasUnit && m.disabled[etcdUnit] {
		fmt.Fprintln(w, "etcd stopped")
	} else if hasUnit {
		fmt.Fprintln(w, "etcd running")
	}

	if mark, err := m.readFile(wipedMark); err == nil {
		fmt.Fprintf(w, "wiped %s", mark)
	}
	if mark, err := m.readFile(filesMark); err == nil {
		fmt.Fprintf(w, "files %s", mark)
	}

	if m.runsCeph() {
		fmt.Fprintln(w, "ceph running")
	}
	if !m.hasSlurmd() {
		fmt.Fprintln(w, "slurmd absent")
	}
	if m.files[kubeletConf] != nil {
		fmt.Fprintln(w, "kubelet", kubeletConf)
	}
}
