//go:build !race

package backup_test

// largeFileSize is the number of bytes streamed to test that memory is bounded.
const largeFileSize = 1 << 30
