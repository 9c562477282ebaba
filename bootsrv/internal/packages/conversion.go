package packages

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// MaxConversions limits the concurrent conversions; each uses one core.
const MaxConversions = 2

const (
	conversionTimeout    = 10 * time.Minute // maximum time of a conversion
	conversionWait       = 20 * time.Second // maximum time that a client waits; then the client retries
	conversionRetryDelay = 30 * time.Second // before a failed conversion is tried again
)

// ConversionPool runs the conversions to tars, and is safe for concurrent use.
type ConversionPool struct {
	conversions *cache.SingleFlight[string, struct{}] // by the name of the tar
	failures    *cache.LRU[string, failedConversion]
	lifetime    context.Context // used for conversions, which outlive the requests
	stop        context.CancelFunc
}

type failedConversion struct {
	err error
	at  time.Time
}

// NewConversionPool returns a pool without conversions.
func NewConversionPool() ConversionPool {
	life, stop := context.WithCancel(context.Background())
	return ConversionPool{
		conversions: &cache.SingleFlight[string, struct{}]{Limit: MaxConversions},
		failures:    cache.NewLRU[string, failedConversion](1 << 20), lifetime: life, stop: stop,
	}
}

// ConvertOnce starts the conversion to a tar, or joins a running one, and waits for the end. The
// conversion continues when the client gives up.
func (p ConversionPool) ConvertOnce(ctx context.Context, tar string, convert func(context.Context) error) error {
	if failed := p.failures.Get(tar); time.Since(failed.at) < conversionRetryDelay {
		return failed.err
	}

	wait, cancel := context.WithTimeout(ctx, conversionWait)
	defer cancel()
	_, err := p.conversions.Do(wait, tar, func(context.Context) (none struct{}, err error) {
		if p.lifetime.Err() != nil {
			return none, lifecycle.Unavailable.Errorf("the server is shutting down: use another server")
		}

		ctx, cancel := context.WithTimeout(p.lifetime, conversionTimeout)
		defer cancel()
		if err = guard.Call("the converter", func() error { return convert(ctx) }); err != nil {
			p.failures.Put(tar, failedConversion{err, time.Now()}, 0)
		}
		return none, err
	})

	if err != nil && wait.Err() != nil && ctx.Err() == nil {
		return lifecycle.Unavailable.Errorf("the conversion of an rpm into %s is still running: retry later", tar)
	}
	return err
}

// Close cancels the running conversions, and waits for their end.
func (p ConversionPool) Close(ctx context.Context) error {
	p.stop()
	return p.conversions.Wait(ctx)
}
