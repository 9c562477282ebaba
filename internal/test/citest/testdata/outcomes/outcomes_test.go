package outcomes

import (
	"os"
	"testing"
)

// TestNode produces the input of .ci/report: one subtest for each way in which a test can end.
func TestNode(t *testing.T) {
	t.Run("fails", func(t *testing.T) { t.Error("the reason") })
	t.Run("passes", func(t *testing.T) {})
	t.Run("skips", func(t *testing.T) { t.Skip("SKIPPED QEMU: it is missing") })
	t.Run("exits", func(t *testing.T) {
		t.Log("the last words")
		os.Exit(1)
	})
}
