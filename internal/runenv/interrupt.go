package runenv

import (
	"context"
	"os"
	"syscall"
	"time"
)

// HandleInterrupts closes windDown on the first signal, closes stop on the first SIGTERM, and calls
// cancel on a later signal. It returns when ctx is done.
func HandleInterrupts(ctx context.Context, signals <-chan os.Signal, windDown, stop chan<- struct{}, cancel func()) {
	var first time.Time
	for {
		var s os.Signal
		select {
		case s = <-signals:
		case <-ctx.Done():
			return
		}
		if s == syscall.SIGTERM && stop != nil {
			close(stop)
			stop = nil
		}

		// Programs such as timeout(1) signal both the process and its group, so ignore a second
		// signal that follows immediately.
		switch {
		case first.IsZero():
			first = time.Now()
			close(windDown)
		case s == syscall.SIGTERM && time.Since(first) > time.Second,
			s == os.Interrupt && time.Since(first) > time.Second/5:
			cancel()
		}
	}
}
