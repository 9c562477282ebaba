package kubemodel

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// Change is a change in a watch. Old is nil for an added object, and New for a deleted one.
type Change struct {
	Old, New *AnyObject
	Version  int64 // of the store after the change
}

// Watch calls on for each change after version from, in order. Watch returns ctx's error or on's
// error, a [*kube.GoneError] if from is too old, nil when the server ends the watch, and
// Unavailable when the server goes down. Hooks and faults apply only to the start of a watch.
func (s Store) Watch(ctx context.Context, q Query, from int64, host string, on func(Change) error) error {
	var ends int
	var t *table
	k := s.k
	err := s.k.env.RunCall(ctx, simenv.Call{Op: OpWatch, Host: host, Name: q.Resource}, func(*simenv.Call) error {
		ends = k.watchEpoch
		if t = k.findTable(q.Group, q.Resource); t == nil {
			return unknownResourceError(q)
		}
		return k.checkAPIServerUp(host)
	})
	if err != nil {
		return err
	}
	for {
		changes, next, err := s.nextChanges(t, q, &from, host, ends)
		if err != nil {
			if errors.Is(err, errWatchClosed) {
				return nil
			}
			return err
		}
		for _, change := range changes {
			if err := on(change); err != nil {
				return err
			}
		}
		if len(changes) > 0 && ctx.Err() == nil {
			continue
		}
		if err := next.waitForChange(ctx); err != nil {
			return lifecycle.Wrap(err, host)
		}
	}
}

var errWatchClosed = errors.New("the server ends the watch")

// watchWaiter tells a watch when the next change is possible.
type watchWaiter struct {
	changed <-chan struct{}
	in      time.Duration // until the next timer of the cluster; negative means never
}

// waitForChange waits for the next possible change, without the cluster's lock.
func (w watchWaiter) waitForChange(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var moves <-chan time.Time
	if w.in >= 0 {
		timer := time.NewTimer(w.in)
		defer timer.Stop()
		moves = timer.C
	}
	select {
	case <-w.changed:
	case <-moves:
	case <-ctx.Done():
	}
	return ctx.Err() // an ended ctx always takes precedence
}

// nextChanges returns the changes after a version, or when to check again.
func (s Store) nextChanges(t *table, q Query, from *int64, host string, ends int) ([]Change, watchWaiter, error) {
	k := s.k
	k.env.Lock()
	defer k.env.Unlock()
	k.env.RunDueTimers()
	if err := k.checkAPIServerUp(host); err != nil {
		return nil, watchWaiter{}, err
	}
	if k.watchEpoch != ends {
		return nil, watchWaiter{}, errWatchClosed
	}
	if t == k.endpoints {
		k.renewPatroniLeaderRecords()
	}
	if *from < k.oldest {
		return nil, watchWaiter{}, lifecycle.Wrap(lifecycle.Conflict.Errorf("%w",
			&kube.GoneError{Version: fmt.Sprint(*from)}), host)
	}
	changes := k.changesSince(t, q, *from)
	*from = max(*from, k.version)
	if len(changes) > 0 {
		return changes, watchWaiter{}, nil
	}
	if k.changed == nil {
		k.changed = make(chan struct{})
	}
	return nil, watchWaiter{changed: k.changed, in: k.env.UntilNextTimer()}, nil
}

// changesSince returns the changes after a version that match q.
func (c *Cluster) changesSince(t *table, q Query, from int64) []Change {
	i, _ := slices.BinarySearchFunc(c.log, from+1, func(l changeLogEntry, v int64) int { return int(l.version - v) })
	var changes []Change
	for _, l := range c.log[i:] {
		if l.table != t {
			continue
		}
		rec := l.new
		if rec == nil {
			rec = l.old
		}
		if m := rec.objectMeta(); q.Namespace != "" && m.Namespace != q.Namespace || q.Name != "" && m.Name != q.Name {
			continue
		}
		if !q.matchesNode(l.old) && !q.matchesNode(l.new) {
			continue
		}
		change := Change{Version: l.version}
		if l.old != nil {
			o := c.copyObject(l.old)
			change.Old = &o
		}
		if l.new != nil {
			o := c.copyObject(l.new)
			change.New = &o
		}
		changes = append(changes, change)
	}
	return changes
}
