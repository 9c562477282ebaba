package bootsrv_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestZTP(t *testing.T) {
	srv := newCoreServer(t, nil)

	requireResponse(t, srv.get("10.0.0.1", "/ztp/script"), 200, "#!/bin/sh\n")
	require.Equal(t, 404, srv.get("10.0.0.3", "/ztp/script").Code, "a node without the attribute")
	require.Equal(t, 404, srv.get("10.9.9.9", "/ztp/script").Code, "an unknown node")
}
