package bootsrv_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestZTP(t *testing.T) {
	c := newCoreServer(t, nil)
	c.requireResponse(c.get("10.0.0.1", "/ztp/script"), 200, "#!/bin/sh\n")
	require.Equal(t, 404, c.get("10.0.0.3", "/ztp/script").Code, "a node without the attribute")
	require.Equal(t, 404, c.get("10.9.9.9", "/ztp/script").Code, "an unknown node")
	c.files.removeFile("kickstarts/setup.sh")
}
