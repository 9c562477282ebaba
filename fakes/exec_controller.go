package fakes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// ControllerExec is the cluster's [ncn.Site].ControllerExec. It starts no process, and calls the
// function of [Cluster.HandleCommand] instead. That function gets the machine that the job is
// working on, or an empty one named "controller" in a phase without a node. [Call].Host is always
// "controller".
func (c *Cluster) ControllerExec(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	if err := cmd.Check(); err != nil {
		return lifecycle.Result{}, err
	}

	var stdout, stderr bytes.Buffer
	in := cmp.Or[io.Reader](cmd.Stdin, new(bytes.Buffer))
	out := cmp.Or[io.Writer](cmd.Stdout, &stdout)
	call := Call{Op: Exec, Host: ncn.Controller, Name: cmd.Name, Writes: !cmd.ReadOnly}
	err := c.runCallUnderLock(ctx, call, func(call *Call) error {
		m := &Machine{cluster: c, node: lifecycle.Node{Name: ncn.Controller}, files: map[string]*File{}}
		if len(cmd.Args) > 0 {
			m = cmp.Or(c.machines[cmd.Args[0]], m)
		}
		return c.callHandler(m, call, cmd, in, out, &stderr)
	})

	if exit, ok := errors.AsType[*exitError](err); ok {
		err = lifecycle.Wrap(&lifecycle.ExitError{Command: cmd.Name, Status: exit.status, Stderr: stderr.String()}, "")
	}
	return lifecycle.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes()}, err
}
