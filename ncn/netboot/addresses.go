package netboot

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal"
)

// scanInterval limits the load that unknown clients can put on the journal.
const scanInterval = 250 * time.Millisecond

// addressIndex finds live orders by node address. It only records which runs to read, so every
// response still comes from the journal. It is safe for concurrent use.
type addressIndex struct {
	journal orderReader
	started atomic.Int64 // number of scans that have started

	scanLock  chan struct{} // guards scanning and startedAt
	startedAt time.Time     // when the last scan started

	last atomic.Pointer[scanResult]
}

// scanResult maps each address to the runs that have a live order for it. It is immutable.
type scanResult struct {
	number int64 // 0 before the first scan
	runs   map[netip.Addr][]string
}

func newAddressIndex(j orderReader) *addressIndex {
	idx := &addressIndex{journal: j, scanLock: make(chan struct{}, 1)}
	idx.last.Store(&scanResult{})
	return idx
}

// find returns the live order for an address. It returns the zero order if there is none, or if two
// nodes share the address. Before concluding that there is no order, it waits for a scan that
// started after the call.
func (idx *addressIndex) find(ctx context.Context, addr netip.Addr) (*order, error) {
	needed := idx.started.Load() + 1
	for {
		scanned := idx.last.Load().number
		orders, err := idx.readLiveOrders(ctx, addr)
		if err != nil {
			return nil, err
		}
		if len(orders) == 1 {
			return orders[0], nil
		}
		if scanned >= needed {
			return &order{}, nil
		}

		if err := idx.awaitScan(ctx, scanned+1, scanInterval); err != nil {
			return nil, err
		}
	}
}

// readLiveOrders returns the live orders for an address, from the runs that the last scan found.
func (idx *addressIndex) readLiveOrders(ctx context.Context, addr netip.Addr) ([]*order, error) {
	var orders []*order
	for _, run := range idx.last.Load().runs[addr] {
		o, err := readOrder(ctx, idx.journal, run)
		if lifecycle.KindOf(err) == lifecycle.NotFound { // pruned
			continue
		}
		if err != nil {
			return nil, err
		}
		if o.isLive() && slices.Contains(o.Addrs, addr) {
			orders = append(orders, o)
		}
	}
	return orders, nil
}

// refresh waits until the index includes every order that was armed before the call.
func (idx *addressIndex) refresh(ctx context.Context) error {
	return idx.awaitScan(ctx, idx.started.Load()+1, 0)
}

// awaitScan waits until scan number needed, or a later one, has succeeded. Concurrent calls share
// one scan, which starts at least interval after the previous one.
func (idx *addressIndex) awaitScan(ctx context.Context, needed int64, interval time.Duration) error {
	select {
	case idx.scanLock <- struct{}{}:
		defer func() { <-idx.scanLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if idx.last.Load().number >= needed {
		return nil
	}

	if err := clock.Sleep(ctx, interval-time.Since(idx.startedAt)); err != nil {
		return err
	}
	idx.startedAt = time.Now()
	number := idx.started.Add(1)
	runs, err := idx.scan(ctx)
	if err != nil {
		return err
	}
	idx.last.Store(&scanResult{number, runs})
	return nil
}

// scan indexes the open runs. Ended runs can be skipped, because their orders are served no files.
func (idx *addressIndex) scan(ctx context.Context) (map[netip.Addr][]string, error) {
	open, err := idx.journal.Find(ctx, journal.Query{Open: true})
	if err != nil {
		return nil, err
	}

	index := map[netip.Addr][]string{}
	for _, run := range open {
		if run.ReadOnly || journal.IsJob(run.Kind) || run.Err != nil {
			continue
		}
		o, err := readEvents(ctx, idx.journal, run.Run)
		if kind := lifecycle.KindOf(err); kind == lifecycle.Internal || kind == lifecycle.NotFound {
			continue // one corrupt run must not stop all nodes; its own Status reports the damage
		}
		if err != nil {
			return nil, err
		}
		if o.isLive() {
			for _, addr := range o.Addrs {
				index[addr] = append(index[addr], run.Run)
			}
		}
	}
	return index, nil
}
