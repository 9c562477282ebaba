package bootsrv_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestWarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		require.NoError(t, c.Warm(t.Context()))
		require.EqualValues(t, 2, c.compiler.calls.Load())
		opens := c.files.opens.Load()
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 is web")
		c.requireResponse(c.get("10.0.0.1", "/ztp/script"), 200, "#!/bin/sh\n")
		require.Equal(t, opens, c.files.opens.Load())
		require.EqualValues(t, 2, c.compiler.calls.Load())

		c = newCoreServer(t, nil)
		c.files.setFile("kickstarts/node.ign.tmpl", "{{.attr.absent}}")
		err := c.Warm(t.Context())
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "2 nodes")
		require.ErrorContains(t, err, "n1: ")
		require.ErrorContains(t, err, "absent")

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, c.Warm(ctx), lifecycle.Canceled)
	})
}
