// Package machine runs scripts on a node and checks that the right machine responds (I2).
package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Machine is a node, together with the identity of the machine that responded for it during
// planning.
type Machine struct {
	Node lifecycle.Node
	Exec lifecycle.Runner
	// UUID is the DMI UUID, and BootID is the kernel's boot ID. Both are empty if planning did not
	// read them.
	UUID, BootID string
	// IdentityFile is the path of the file that holds the xname on every node. It is empty if the
	// site has no such file.
	IdentityFile string
	// ReadCmdline derives what a node has booted from its kernel command line. If it is nil, only
	// the stamp is used.
	ReadCmdline func(node lifecycle.Node, cmdline string) Booted
	// Identities may be nil. Otherwise Inspect returns what it has already read.
	Identities *IdentityCache
	// SitePollInterval is the site's polling interval; 0 means the default of each wait.
	SitePollInterval time.Duration
	Timeouts         step.Timeouts
}

// WasReachable reports whether the node responded during planning, so that its boot ID is known.
func (m Machine) WasReachable() bool { return m.BootID != "" }

// PollInterval returns the polling interval of most waits.
func (m Machine) PollInterval() time.Duration { return cmp.Or(m.SitePollInterval, step.DefaultPoll) }

// Peer returns a Machine for another node, using the same runner.
func (m Machine) Peer(node lifecycle.Node) Machine {
	m.Node = node
	m.UUID, m.BootID = "", ""
	return m
}

// Run runs a command and adds advice to its error.
func (m Machine) Run(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := m.Exec.Run(ctx, m.Node, cmd)
	return out, m.addAdviceToError(step.MarkRunnerFailure(err))
}

func (m Machine) addAdviceToError(err error) error {
	switch {
	case errors.As(err, new(*lifecycle.ExitError)):
		return fmt.Errorf("a command on %s failed: %w", m.Node.Name, err)
	case errors.Is(err, lifecycle.Denied):
		return fmt.Errorf("%w; compare the host key with the machine's console before trusting it", err)
	}
	return err
}

// RunWithLeaseCheck is like Run, but fails if another owner has taken over the run (I6).
func (m Machine) RunWithLeaseCheck(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return lifecycle.Result{}, err
	}
	cmd.Fenced = true
	return m.Run(ctx, cmd)
}

// RunScript runs a script with RunWithLeaseCheck and discards its output.
func (m Machine) RunScript(ctx context.Context, script string, args ...string) error {
	_, err := m.RunWithLeaseCheck(ctx, ScriptCommand(script, args...))
	return err
}
