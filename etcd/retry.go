package etcd

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

const (
	waitTimeout  = time.Minute // enough for an election, or a member that has just started
	pollInterval = time.Second
	callTimeout  = 30 * time.Second // so that one call that hangs does not use up the whole wait
)

// attemptFunc acts on the current members. A refusal is temporary, and leads to another attempt;
// err ends the wait.
type attemptFunc func(ctx context.Context, members []Member) (done bool, refusal, err error)

// retryWithCurrentMembers repeats an attempt, each time with a new member list, until it is done.
func retryWithCurrentMembers(ctx context.Context, c Cluster, what string, try attemptFunc) error {
	var lastRefusal error
	var lostErr error // of the last write whose response was lost
	err := lifecycle.Wait(ctx, what, pollInterval, waitTimeout, func(ctx context.Context) (bool, string, error) {
		done, refusal, err := attemptWithCurrentMembers(ctx, c, try)
		if lifecycle.KindOf(err) == lifecycle.Unknown {
			lostErr = err
		}
		if isTemporary(err) {
			refusal, err = err, nil
		}
		if refusal == nil {
			return done, "", err
		}

		if lastRefusal == nil || ctx.Err() == nil { // a call that the deadline interrupted has no useful error
			lastRefusal = refusal
		}
		return false, refusal.Error(), nil
	})

	switch kind := lifecycle.KindOf(err); {
	case kind != lifecycle.Timeout && kind != lifecycle.Canceled:
		return err
	case lostErr != nil:
		return lifecycle.Unknown.Errorf("the request may or may not have been applied; it is safe to retry: %w",
			lostErr)
	case kind == lifecycle.Timeout && lastRefusal != nil && ctx.Err() == nil:
		return lifecycle.KindOf(lastRefusal).Errorf("waited %v: %w", waitTimeout, lastRefusal)
	}
	return err
}

func attemptWithCurrentMembers(ctx context.Context, c Cluster, try attemptFunc) (done bool, refusal, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	members, err := c.Members(ctx)
	if err != nil {
		return false, nil, err
	}
	return try(ctx, members)
}

// isTemporary reports whether a retry may succeed.
func isTemporary(err error) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unknown:
		return true
	}
	return false
}

// validateArgs refuses a nil Cluster and a missing peer URL.
func validateArgs(c Cluster, name, peer string) error {
	switch {
	case c == nil:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"no etcd client (etcd.Cluster is nil): create one with etcdv3.New"), name)
	case peer == "":
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the member has no peer URL: specify one, such as https://10.252.1.9:2380"), name)
	}
	return nil
}
