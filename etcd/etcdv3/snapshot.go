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
	view, err := c.probeCluster(ctx)
	if err != nil {
		return err
	}

	endpoint := view.statuses[slices.IndexFunc(view.statuses, endpointStatus.participates)].endpoint
	client, err := c.dialEndpoint(endpoint, view.tls)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	errStalled := lifecycle.Unavailable.Errorf("%s sent nothing for %v", endpoint, c.cfg.Timeout)
	idle := time.AfterFunc(c.cfg.Timeout, func() { cancel(errStalled) })
	defer idle.Stop()

	stream, err := client.SnapshotWithVersion(ctx)
	if err == nil {
		defer stream.Snapshot.Close()
		reader := &idleTimeoutReader{r: stream.Snapshot, timer: idle, limit: c.cfg.Timeout}
		_, err = etcd.VerifySnapshotChecksum(io.TeeReader(reader, w))
	}
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		return errStalled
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
