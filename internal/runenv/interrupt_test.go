package runenv

import (
	"context"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// timeout(1) signals the process and its group, so signals within a second count as one.
func TestSecondInterruptCancelsOnlyAfterASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		signals := make(chan os.Signal)
		windDown, stop := make(chan struct{}), make(chan struct{})
		go HandleInterrupts(ctx, signals, windDown, stop, cancel)
		sendAfter := func(d time.Duration, s os.Signal) {
			time.Sleep(d)
			signals <- s
			synctest.Wait()
		}

		sendAfter(0, syscall.SIGINT)
		<-windDown
		select {
		case <-stop:
			t.Error("Ctrl-C would leave an erased node")
		default:
		}

		sendAfter(time.Second, syscall.SIGTERM)
		<-stop
		require.NoError(t, ctx.Err())

		sendAfter(time.Nanosecond, syscall.SIGHUP)
		require.NoError(t, ctx.Err(), "a closed terminal never cancels")

		sendAfter(0, syscall.SIGINT)
		require.ErrorIs(t, ctx.Err(), context.Canceled)
	})
}
