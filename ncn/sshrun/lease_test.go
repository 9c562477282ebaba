package sshrun_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/leasetest"
)

func TestPausedControllerSendsNoFencedCommand(t *testing.T) {
	var commands atomic.Int32
	s := (&testServer{session: func(_ ssh.Channel, _ string, ctl *sessionControl) {
		commands.Add(1)
		ctl.sendExitStatus(0)
	}}).listenOnLoopback(t)
	r := s.newRunner(t)
	reboot := newCommand("reboot")
	reboot.Fenced = true
	send := func(ctx context.Context) error {
		_, err := r.Run(ctx, s.asNode(), reboot)
		return err
	}

	require.ErrorIs(t, leasetest.RunPaused(contextWithDeadline(t), send), lifecycle.Conflict)
	require.Zero(t, commands.Load())
	require.NoError(t, send(contextWithDeadline(t)), "outside a run")
}
