package etcdv3

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// Snapshot implements [etcd.Cluster]. The only time limit is [Config].Timeout without any data from the member: then the error is
// Unavailable.
func (c *Client) Snapshot(ctx context.Context, w io.Writer) error {
	return lifecycle.Wrap(c.snapshot(ctx, w), "etcdv3.Snapshot", "")
}

func (c *Client) snapshot(ctx context.Context, w io.Writer) error {
	v, err := c.look(ctx)
	if err != nil {
		return err
	}
	from := v.answers[slices.IndexFunc(v.answers, func(a answer) bool { return a.err == nil })].endpoint
	client, err := dial(from, v.tls)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := lifecycle.Errorf(lifecycle.Unavailable, "", "", "%s sent nothing for %v", from, c.cfg.Timeout)
	idle := time.AfterFunc(c.cfg.Timeout, func() { cancel(silent) })
	defer idle.Stop()
	stream, err := client.SnapshotWithVersion(ctx)
	if err == nil {
		defer stream.Snapshot.Close()
		_, err = etcd.CheckSnapshot(io.TeeReader(&attended{stream.Snapshot, idle, c.cfg.Timeout}, w))
	}
	if err != nil && errors.Is(context.Cause(ctx), silent) {
		return silent
	}
	return c.login().Explain(err)
}

// attended is a reader whose timer runs while a Read waits.
type attended struct {
	r     io.Reader
	timer *time.Timer
	limit time.Duration
}

func (a *attended) Read(p []byte) (int, error) {
	a.timer.Reset(a.limit)
	defer a.timer.Stop()
	return a.r.Read(p)
}
