package scenes

import (
	"os"
	"testing"
)

func TestNode(t *testing.T) {
	t.Run("fails", func(t *testing.T) { t.Error("the reason") })
	t.Run("passes", func(t *testing.T) {})
	t.Run("skips", func(t *testing.T) { t.Skip("SKIPPED QEMU: it is missing") })
	t.Run("exits", func(t *testing.T) {
		t.Log("the last words")
		os.Exit(1)
	})
}
