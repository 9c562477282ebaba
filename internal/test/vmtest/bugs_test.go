//go:build mutant

package vmtest_test

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/mutant"
)

// knownBug is the environment variable that selects a bug of internal/test/mutant.
const knownBug = "KNOWN_BUG"

func TestMain(m *testing.M) {
	mutant.Set(os.Getenv(knownBug))
	os.Exit(m.Run())
}

// TestMutants reintroduces bugs that only real disks reveal. Each must fail a subtest of
// TestWorker, which runs in a separate process.
func TestMutants(t *testing.T) {
	tests := []struct{ name, subtest, wantOutput string }{
		{"mount-unknown", "a_rebuild", "is mounted at /run/lib-containerd"},
		{"overlay-unseen", "a_rebuild", "is in use by what no list shows"},
		{"inactive-group-accepted", "an_OSD", `does not contain "belongs to the volume group`},
		{"array-stopped-first", "LVM_on_an_array", "volume group metalvg1 is not removed"},
	}
	for _, bug := range tests {
		t.Run(bug.name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.v", "-test.run", "^TestWorker$/^"+bug.subtest)
			cmd.Env = append(os.Environ(), knownBug+"="+bug.name)

			out, err := cmd.CombinedOutput()

			require.Error(t, err, "the mutant survived:\n%s", out)
			require.Contains(t, string(out), bug.wantOutput)
		})
	}
}
