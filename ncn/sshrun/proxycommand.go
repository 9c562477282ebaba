package sshrun

import (
	"cmp"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

// proxyConn is a connection through the standard input and output of a ProxyCommand.
type proxyConn struct {
	net.Conn
	stderr *output.Tail
}

// dialProxyCommand starts the peer's ProxyCommand, which runs until the connection is closed.
func (r *Runner) dialProxyCommand(p peer) (net.Conn, error) {
	ctx, stop := context.WithCancel(r.base)
	line := "exec " + p.settings.expandTokens(p.settings.get("proxycommand"))
	shell := cmp.Or(os.Getenv("SHELL"), "/bin/sh") //nolint:forbidigo // the command was written for ssh, which uses it
	proxy, stderr := newDetachedCommand(ctx, shell, "-c", line)
	proxy.Dir = r.cfg.Dir
	near, far := net.Pipe()
	stdout, stdoutErr := proxy.StdoutPipe()
	stdin, err := proxy.StdinPipe()
	if err = cmp.Or(stdoutErr, err); err == nil {
		err = proxy.Start()
	}
	if err != nil {
		stop()
		return nil, lifecycle.Invalid.Errorf("cannot start the ProxyCommand: %w", err)
	}

	r.wg.Go(func() {
		_, _ = io.Copy(stdin, far)
		_, _ = stdin.Close(), stdout.Close()
	})
	r.wg.Go(func() {
		_, _ = io.Copy(far, stdout)
		time.AfterFunc(gracePeriod, stop) // the proxy may still print why it has failed
		_ = proxy.Wait()
		_ = far.Close()
	})
	return proxyConn{near, stderr}, nil
}

// newDetachedCommand returns a command without a terminal, so that it cannot wait for a password,
// and survives a Ctrl-C while a job still needs its connection to clean up.
func newDetachedCommand(ctx context.Context, name string, args ...string) (*exec.Cmd, *output.Tail) {
	stderr := new(output.Tail)
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = gracePeriod
	return cmd, stderr
}
