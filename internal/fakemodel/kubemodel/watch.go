package kubemodel

import (
	"cmp"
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
	Version  int64 // resourceVersion of the store after the change
}

// Watch calls on for each change after version from, in order. Watch returns ctx's error or on's
// error, a [*kube.GoneError] if from is too old, nil when the server ends the watch, and
// Unavailable when the server goes down. Hooks and faults apply only to the start of a watch.
func (s Store) Watch(ctx context.Context, q Query, from int64, host string, on func(Change) error) error {
	var epoch int
	var t *table
	c := s.cluster
	err := c.env.RunCall(ctx, simenv.Call{Op: OpWatch, Host: host, Name: q.Resource}, func(*simenv.Call) error {
		epoch = c.watchEpoch
		if t = c.findTable(q.Group, q.Resource); t == nil {
			return unknownResourceError(q)
		}
		return c.checkAPIServerUp(host)
	})
	if err != nil {
		return err
	}

	for {
		changes, next, err := s.nextChanges(t, q, &from, host, epoch)
		if errors.Is(err, errWatchClosed) {
			return nil
		}
		if err != nil {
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

// watchWaiter waits until the store may have changed.
type watchWaiter struct {
	changed    <-chan struct{}
	untilTimer time.Duration // until the next timer of the cluster; negative means never
}

// waitForChange waits for the next possible change, without the cluster's lock.
func (w watchWaiter) waitForChange(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	var timerFired <-chan time.Time
	if w.untilTimer >= 0 {
		timer := time.NewTimer(w.untilTimer)
		defer timer.Stop()
		timerFired = timer.C
	}
	select {
	case <-w.changed:
	case <-timerFired:
	case <-ctx.Done():
	}
	return ctx.Err() // an ended ctx always takes precedence
}

// nextChanges returns the changes after a version, or when to check again.
func (s Store) nextChanges(t *table, q Query, from *int64, host string, epoch int) ([]Change, watchWaiter, error) {
	c := s.cluster
	c.env.Lock()
	defer c.env.Unlock()
	c.env.RunDueTimers()

	if err := c.checkAPIServerUp(host); err != nil {
		return nil, watchWaiter{}, err
	}
	if c.watchEpoch != epoch {
		return nil, watchWaiter{}, errWatchClosed
	}

	if t == c.endpoints {
		c.renewPatroniLeaderRecords()
	}
	if *from < c.oldest {
		return nil, watchWaiter{}, lifecycle.Wrap(lifecycle.Conflict.Errorf("%w",
			&kube.GoneError{Version: fmt.Sprint(*from)}), host)
	}

	changes := c.changesSince(t, q, *from)
	*from = max(*from, c.version)
	if len(changes) > 0 {
		return changes, watchWaiter{}, nil
	}

	if c.changed == nil {
		c.changed = make(chan struct{})
	}
	return nil, watchWaiter{changed: c.changed, untilTimer: c.env.UntilNextTimer()}, nil
}

// changesSince returns the changes after a version that match q.
func (c *Cluster) changesSince(t *table, q Query, from int64) []Change {
	byVersion := func(entry changeLogEntry, v int64) int { return int(entry.version - v) }
	i, _ := slices.BinarySearchFunc(c.log, from+1, byVersion)

	var changes []Change
	for _, entry := range c.log[i:] {
		if entry.table != t {
			continue
		}
		if !q.matchesName(cmp.Or(entry.new, entry.old).objectMeta()) {
			continue
		}
		if !q.matchesNode(entry.old) && !q.matchesNode(entry.new) {
			continue
		}

		change := Change{Version: entry.version}
		if entry.old != nil {
			o := c.copyObject(entry.old)
			change.Old = &o
		}
		if entry.new != nil {
			o := c.copyObject(entry.new)
			change.New = &o
		}
		changes = append(changes, change)
	}
	return changes
}
