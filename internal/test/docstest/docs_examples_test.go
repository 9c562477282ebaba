package docstest_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/sitefile"
)

func TestDocsExampleSitesLoad(t *testing.T) {
	for _, example := range []string{"kubeadm", "nightly", "patch-run"} {
		t.Run(example, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(root+"examples/"+example)))

			s, err := sitefile.Load(filepath.Join(dir, "site.yaml"))

			require.NoError(t, err)
			require.NoError(t, s.Close())
		})
	}
}
