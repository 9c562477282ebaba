package docstest_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/sitefile"
)

func TestDocsNightlyExampleLoads(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(root+"examples/nightly")))

	s, err := sitefile.Load(filepath.Join(dir, "site.yaml"))

	require.NoError(t, err)
	require.NoError(t, s.Close())
}
