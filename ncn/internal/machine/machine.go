// Package machine runs scripts on a node, and checks that the right machine answers (I2).
package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Machine is a node, and the machine that answered for it at planning.
type Machine struct {
	Node lifecycle.Node
	Exec lifecycle.Runner
	// UUID is the DMI UUID, and BootID the kernel's boot ID. Both are empty if planning did not
	// ask.
	UUID, BootID string
	// SitePollInterval is the site's polling interval; 0 means the default of each wait.
	SitePollInterval time.Duration
	Timeouts         step.Timeouts
}

// PollInterval returns the polling interval of most waits.
func (m Machine) PollInterval() time.Duration { return cmp.Or(m.SitePollInterval, step.DefaultPoll) }

// Peer returns another node that the same runner reaches.
func (m Machine) Peer(node lifecycle.Node) Machine {
	return Machine{Node: node, Exec: m.Exec, SitePollInterval: m.SitePollInterval, Timeouts: m.Timeouts}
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

// RunWithLeaseCheck is Run unless another driver has taken the run over (I6).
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

// The files and services of has-resource.sh that other nodes need.
const (
	AdminConf  = "admin.conf"
	CephConf   = "ceph.conf"
	S3Balancer = "s3-balancer" // haproxy and keepalived, which hold the S3 address
)

// HasFileOrService reports whether the node has one of the files and services of has-resource.sh.
func (m Machine) HasFileOrService(ctx context.Context, what string) (bool, error) {
	out, err := m.Run(ctx, ScriptCommand("ncn.has-resource", what))
	return err == nil && strings.TrimSpace(string(out.Stdout)) == "yes", err
}

// WaitForFileOrService waits until a service that was just started works. A kubelet needs up to 5
// minutes to start a container that has crashed.
func (m Machine) WaitForFileOrService(ctx context.Context, what, advice string) error {
	return lifecycle.Wait(ctx, what+" on "+m.Node.Name, m.PollInterval(), 10*time.Minute,
		func(ctx context.Context) (bool, string, error) {
			ok, err := m.HasFileOrService(ctx, what)
			return ok, advice, err
		})
}
