// Package stall detects that a test's virtual machine has stopped making progress. A slow guest
// gets all the time that it needs. The timeout of `go test` still ends a boot loop.
package stall

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/clock"
)

// limit is how long a guest may leave its files unchanged. Planning changes none of them, and may
// take ten minutes.
const limit = 11 * time.Minute

// Watch returns a context that ends when no file that matches the patterns has changed for 11
// minutes, or when the parent ends. The files are a guest's console and disks; the patterns are
// those of [filepath.Match]. After a stall, [context.Cause] names the patterns.
func Watch(parent context.Context, patterns ...string) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	go func() { cancel(waitForStall(ctx, patterns)) }()
	return ctx
}

// waitForStall counts its polls and reads no clock, so a suspended host does not look like a stall.
func waitForStall(ctx context.Context, patterns []string) error {
	last := describeFiles(patterns)
	for quiet := time.Duration(0); quiet < limit; {
		if err := clock.Sleep(ctx, time.Second); err != nil {
			return err
		}

		quiet += time.Second
		if current := describeFiles(patterns); current != last {
			last = current
			quiet = 0
		}
	}

	return fmt.Errorf("the guest makes no progress: %s did not change for %v", strings.Join(patterns, " and "), limit)
}

// describeFiles returns a text that changes with each write to a matching file.
func describeFiles(patterns []string) string {
	var text strings.Builder
	for _, pattern := range patterns {
		names, _ := filepath.Glob(pattern) // a malformed pattern matches nothing, and so ends in a stall
		for _, name := range names {
			if info, err := os.Stat(name); err == nil {
				fmt.Fprintln(&text, name, info.Size(), info.ModTime().UnixNano())
			}
		}
	}
	return text.String()
}
