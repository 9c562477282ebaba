package etcdjournal

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/etcdconn"
	"github.com/ncnkit/lifecycle/journal"
)

const retryInterval = 100 * time.Millisecond

// errStaleRead makes withRetry repeat an attempt whose reads are out of date.
var errStaleRead = errors.New("the keys changed during each attempt")

// withRetry calls attempt until it succeeds, fails permanently, or Timeout has passed. The first
// attempt is short, so that a hanging member does not cost the lease. Later attempts get more time.
func (j *Journal) withRetry(ctx context.Context, attempt func(context.Context, *clientv3.Client) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	client, err := j.ensureClient(ctx)
	if err != nil {
		return err
	}

	deadline := time.Now().Add(j.cfg.Timeout)
	limit := j.cfg.Lease / 6
	for {
		attemptCtx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), min(limit, j.cfg.Timeout))
		err := attempt(attemptCtx, client)
		cancel()

		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case j.base.Err() != nil:
			return lifecycle.Invalid.Errorf("the journal is closed")
		case errors.Is(err, context.DeadlineExceeded) || etcdconn.GRPCCode(err) == codes.DeadlineExceeded:
			limit *= 2
			err = errors.New("no member responded in time")
		case !j.isRetryableError(err):
			return j.classifyError(err)
		}

		if time.Now().After(deadline) {
			return outageError("etcd at %s: %v; check it with etcdctl endpoint health",
				strings.Join(j.cfg.Endpoints, ","), err)
		}
		if err := clock.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// isRetryableError reports whether another attempt may succeed.
func (j *Journal) isRetryableError(err error) bool {
	if errors.As(err, new(*lifecycle.Error)) { // a refusal by this package
		return false
	}
	if errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrTooManyRequests) {
		return true
	}
	// The code Unknown covers errStaleRead, and a proposal that was dropped during an election.
	return etcdconn.GRPCCode(err) == codes.Unknown || lifecycle.KindOf(j.login.ClassifyError(err)).Temporary()
}

func (j *Journal) classifyError(err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return quotaExceededError()
	case errors.Is(err, rpctypes.ErrRequestTooLarge) || etcdconn.GRPCCode(err) == codes.ResourceExhausted:
		return lifecycle.Invalid.Errorf("the request is too large for etcd; split the job: %v", err)
	}
	return j.login.ClassifyError(err)
}

// getWithRetry is one linearizable read. Reads use no transaction, which some versions of etcd
// refuse when the quota is full.
func (j *Journal) getWithRetry(
	ctx context.Context, key string, opts ...clientv3.OpOption,
) (resp *clientv3.GetResponse, err error) {
	err = j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) (err error) {
		resp, err = c.Get(ctx, key, opts...)
		return err
	})
	return resp, err
}

// commitTxn retries a transaction that may be applied twice. isUncertain reports that an attempt
// may have been applied without a response, or may still be.
func (j *Journal) commitTxn(
	ctx context.Context, txn clientv3.Op,
) (resp *clientv3.TxnResponse, isUncertain bool, err error) {
	err = j.withRetry(ctx, func(ctx context.Context, c *clientv3.Client) error {
		result, err := c.Do(ctx, txn)
		if err == nil {
			resp = result.Txn()
			return nil
		}

		// Even a write that fails for the quota may have been applied.
		refusals := []lifecycle.Kind{lifecycle.Invalid, lifecycle.Denied, lifecycle.Unauthenticated}
		isUncertain = isUncertain || j.isRetryableError(err) ||
			!slices.Contains(refusals, lifecycle.KindOf(j.classifyError(err)))
		return err
	})
	return resp, isUncertain, err
}

func quotaExceededError() error {
	return outageError("the quota of etcd is full; compact and defragment it, then run etcdctl alarm disarm")
}

func outageError(format string, args ...any) error {
	return lifecycle.Unavailable.Errorf("%w", &journal.OutageError{Err: fmt.Errorf(format, args...)})
}
