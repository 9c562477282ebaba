//go:build mutant

package vmtest_test

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/mutant"
)

// knownBug is an environment variable: the bug of internal/test/mutant that is put back.
const knownBug = "KNOWN_BUG"

func TestMain(m *testing.M) {
	mutant.Set(os.Getenv(knownBug))
	os.Exit(m.Run())
}

// TestMutants puts back what real disks have shown. Each bug makes a scene fail, which runs in a
// process of its own.
func TestMutants(t *testing.T) {
	for _, bug := range []struct{ name, scene, says string }{
		{"mount-unknown", "a_rebuild", "is mounted at /run/lib-containerd"},
		{"overlay-unseen", "a_rebuild", "is in use by what no list shows"},
		{"inactive-group-accepted", "an_OSD", `does not contain "belongs to the volume group`},
		{"array-stopped-first", "LVM_on_an_array", "volume group metalvg1 is not removed"},
	} {
		t.Run(bug.name, func(t *testing.T) {
			t.Parallel()
			scene := exec.Command(os.Args[0], "-test.v", "-test.run", "^TestWorker$/^"+bug.scene)
			scene.Env = append(os.Environ(), knownBug+"="+bug.name)
			out, err := scene.CombinedOutput()
			require.Error(t, err, "the mutant survived:\n%s", out)
			require.Contains(t, string(out), bug.says)
		})
	}
}
