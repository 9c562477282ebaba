//go:build !race

package backup_test

// largeFileSize is what is streamed to see that memory is bounded, in bytes.
const largeFileSize = 1 << 30
