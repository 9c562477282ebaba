//go:build race

package backup_test

// largeFileSize is what is streamed to see that memory is bounded, in bytes. The race detector makes it slow.
const largeFileSize = 256 << 20
