package clustertest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// runNcnctl runs a command that must succeed, and returns its output.
func (c *cluster) runNcnctl(t *testing.T, args string) string {
	return c.waitForSuccess(t, c.startNcnctl(t, args))
}

// startNcnctl starts ncnctl with --verbose. Tests wait for its lines, which also count as progress.
func (c *cluster) startNcnctl(t *testing.T, args string) *process {
	return c.startProcess(t, *ncnctl, append(strings.Fields(args), "--verbose")...)
}

func (c *cluster) waitForSuccess(t *testing.T, p *process) string {
	out := c.waitForEnd(t, p)
	require.Zero(t, p.cmd.ProcessState.ExitCode(), "exit code")
	return out
}

// waitForFailure returns the output of an ncnctl that must fail.
func (c *cluster) waitForFailure(t *testing.T, p *process) string {
	out := c.waitForEnd(t, p)
	require.Positive(t, p.cmd.ProcessState.ExitCode(), "exit code")
	return out
}

// waitForEnd logs and returns the output of ncnctl.
func (c *cluster) waitForEnd(t *testing.T, p *process) string {
	command := filepath.Base(p.cmd.Path) + " " + strings.Join(p.cmd.Args[1:], " ")
	c.waitFor(t, command, p.hasEnded)
	out := readFile(t, p.log)
	t.Logf("%s\n%s", command, out)
	return out
}

func (c *cluster) killNcnctlWhen(t *testing.T, args, what string, holds func() bool) {
	p := c.startNcnctl(t, args)
	c.waitFor(t, what, func() bool { return p.hasEnded() || holds() })
	c.killNcnctl(t, p)
}

func (c *cluster) killNcnctl(t *testing.T, p *process) {
	p.kill()
	c.waitForEnd(t, p)
	require.False(t, p.cmd.ProcessState.Exited(), "ncnctl ended before the kill")
}
