package bootsrv

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
)

// auditBatchDelay is how long fetches are collected before the audit function is called for them.
// Waking a goroutine for each fetch would cost more than the rest of a request.
const auditBatchDelay = 5 * time.Millisecond

// auditor calls the audit function for each fetch in a separate goroutine, so that a slow audit
// never slows a boot. If the queue is full, fetches are dropped and counted as lost. An auditor is
// safe for concurrent use.
type auditor struct {
	callback func(FetchRecord)
	log      *slog.Logger
	size     int
	lost     atomic.Int64

	mu       sync.Mutex
	queue    []FetchRecord
	started  bool
	closed   bool
	notEmpty chan struct{} // signals that queue is no longer empty
	stop     chan struct{} // closed by drainAndClose
	drained  chan struct{} // closed when the goroutine has ended
}

func newAuditor(callback func(FetchRecord), size int, log *slog.Logger) *auditor {
	return &auditor{
		callback: callback,
		log:      log,
		size:     size,
		notEmpty: make(chan struct{}, 1),
		stop:     make(chan struct{}),
		drained:  make(chan struct{}),
	}
}

// enqueueOrDrop queues f, or counts f as lost.
func (a *auditor) enqueueOrDrop(f *FetchRecord) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.closed || len(a.queue) >= a.size {
		a.lost.Add(1)
		return
	}

	if !a.started { // started lazily, so that an unused server has no goroutine
		a.started = true
		go a.processQueue()
	}
	a.queue = append(a.queue, *f)
	if len(a.queue) == 1 {
		a.notEmpty <- struct{}{} // never blocks: processQueue receives before it empties queue
	}
}

func (a *auditor) processQueue() {
	defer close(a.drained)

	var batch []FetchRecord
	for {
		// Wait for the first fetch, and then for more fetches to join its batch.
		select {
		case <-a.notEmpty:
		case <-a.stop:
		}
		select {
		case <-time.After(auditBatchDelay):
		case <-a.stop:
		}

		a.mu.Lock()
		batch, a.queue = a.queue, batch[:0]
		last := a.closed
		a.mu.Unlock()

		for i := range batch {
			a.callAuditRecoveringPanic(batch[i])
		}
		clear(batch) // so that their texts can be freed
		if last {
			return
		}
	}
}

// callAuditRecoveringPanic calls the audit function for one fetch. A panic of the audit function is
// logged and does not end the server.
func (a *auditor) callAuditRecoveringPanic(f FetchRecord) {
	defer func() {
		if v := recover(); v != nil {
			a.lost.Add(1)
			a.log.Error("the audit function panicked; one audit record is lost", "panic", v)
		}
	}()
	a.callback(f)
}

// drainAndClose waits until the audit function was called for all queued fetches.
func (a *auditor) drainAndClose(ctx context.Context) error {
	a.mu.Lock()
	if !a.closed {
		a.closed = true
		close(a.stop)
		if !a.started {
			close(a.drained)
		}
	}
	a.mu.Unlock()

	select {
	case <-a.drained:
		return nil
	case <-ctx.Done():
		return lifecycle.KindOf(ctx.Err()).Errorf("audit records are still queued: allow more time for Close: %w",
			ctx.Err())
	}
}
