//go:build race

package backup_test

// largeFileSize is the number of bytes streamed to test that memory is bounded. It is smaller here
// because the race detector is slow.
const largeFileSize = 256 << 20
