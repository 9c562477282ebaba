// Package machine runs scripts on a node, and checks that the right machine responds (I2).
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

// Machine is a node, and the machine that responded for it at planning.
type Machine struct {
	Node lifecycle.Node
	Exec lifecycle.Runner
	// UUID is the DMI UUID, and BootID the kernel's boot ID. Both are empty if planning did not
	// ask.
	UUID, BootID string
	// IdentityFile has the xname on every node of the site. Empty means that there is none.
	IdentityFile string
	// ReadCmdline tells what a node has booted. nil means that only its stamp tells.
	ReadCmdline func(node lifecycle.Node, cmdline string) Booted
	// SitePollInterval is the site's polling interval; 0 means the default of each wait.
	SitePollInterval time.Duration
	Timeouts         step.Timeouts
}

// PollInterval returns the polling interval of most waits.
func (m Machine) PollInterval() time.Duration { return cmp.Or(m.SitePollInterval, step.DefaultPoll) }

// Peer returns another node that the same runner reaches.
func (m Machine) Peer(node lifecycle.Node) Machine {
	m.Node = node
	m.UUID, m.BootID = "", ""
	return m
}

// Run runs a command, and adds advice to its error.
func (m Machine) Run(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := m.Exec.Run(ctx, m.Node, cmd)
	return out, m.addAdviceToError(err)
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

// RunWithLeaseCheck is Run unless another owner has taken the run over (I6).
func (m Machine) RunWithLeaseCheck(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return lifecycle.Result{}, err
	}
	cmd.Fenced = true
	return m.Run(ctx, cmd)
}

// RunScript is RunWithLeaseCheck for a script whose output does not matter.
func (m Machine) RunScript(ctx context.Context, script string, args ...string) error {
	_, err := m.RunWithLeaseCheck(ctx, ScriptCommand(script, args...))
	return err
}
