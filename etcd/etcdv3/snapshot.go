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

// Snapshot implements [etcd.Cluster]. There is no overall time limit. If the member sends no data
// for [Config].Timeout, the error is Unavailable.
func (c *cluster) Snapshot(ctx context.Context, w io.Writer) error {
	return lifecycle.Wrap(c.streamSnapshot(ctx, w), "")
}

func (c *cluster) streamSnapshot(ctx context.Context, w io.Writer) error {
	v, err := c.probeCluster(ctx)
	if err != nil {
		return err
	}
	from := v.statuses[slices.IndexFunc(v.statuses, func(a endpointStatus) bool { return a.err == nil })].endpoint
	client, err := c.dialEndpoint(from, v.tls)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := lifecycle.Unavailable.Errorf("%s sent nothing for %v", from, c.cfg.Timeout)
	idle := time.AfterFunc(c.cfg.Timeout, func() { cancel(silent) })
	defer idle.Stop()
	stream, err := client.SnapshotWithVersion(ctx)
	if err == nil {
		defer stream.Snapshot.Close()
		_, err = etcd.VerifySnapshotChecksum(io.TeeReader(&idleTimeoutReader{stream.Snapshot, idle, c.cfg.Timeout}, w))
	}
	if err != nil && errors.Is(context.Cause(ctx), silent) {
		return silent
	}
	return c.tlsLoginConfig().ClassifyError(err)
}

// idleTimeoutReader runs a timer while each Read waits.
type idleTimeoutReader struct {
	r     io.Reader
	timer *time.Timer
	limit time.Duration
}

func (r *idleTimeoutReader) Read(p []byte) (int, error) {
	r.timer.Reset(r.limit)
	defer r.timer.Stop()
	return r.r.Read(p)
}
