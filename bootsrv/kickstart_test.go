package bootsrv_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKickstart(t *testing.T) {
	c := newCoreServer(t, nil)
	// unknown clients get files that belong to no node
	c.requireResponse(c.get("10.9.9.9", "/kickstart/raw.ks"), 200, "raw text")
	c.requireResponse(c.get("10.0.0.1", "/kickstart/host.ks"), 200, "host n1 of https://head at 10.0.0.1")
	c.requireResponse(c.get("10.0.0.2", "/kickstart/host.ks"), 200, "host n2 of https://head at 10.0.0.2")
	c.requireResponse(c.get("10.9.9.9", "/kickstart/same.ks"), 200, "all of https://head")
	require.Equal(t, 404, c.get("10.9.9.9", "/kickstart/host.ks").Code)
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/host.ks.tmpl").Code, "a template is no kickstart file")
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/.hidden").Code)
	require.Equal(t, 404, c.get("10.0.0.1", "/kickstart/absent.ks").Code)
	require.Equal(t, 503, c.get("10.0.0.1", "/kickstart/broken.ks").Code, "a node asks again until somebody mends it")
	require.Equal(t, 1<<20+1, c.get("10.0.0.1", "/kickstart/large.ks").Body.Len())
}
