package crus

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// verifyImageAndHealth runs the site's checks while the node is still drained. Failures are retried
// for a while, because a node registers before all of its services are up.
func (n *nodeRun) verifyImageAndHealth(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	if n.Image == nil && n.Health == nil {
		return nil
	}

	var graceFrom time.Duration
	return n.pollUntil(ctx, "the checks", func(ctx context.Context, waited time.Duration) (string, error) {
		began := time.Now()
		failure := n.runChecks(ctx)
		if failure == nil || isPermanent(failure) || ctx.Err() != nil {
			return "", failure
		}

		waited += time.Since(began)
		state, err := n.readWLMState(ctx)
		isNotResponding := err == nil && !state.Responding
		isUnreachable := lifecycle.KindOf(failure).Temporary() || isNotResponding
		switch { // errors are ignored because the next poll retries the change
		case err != nil:
		case !state.Drained:
			_ = n.drainInWLM(ctx, n.reasonToKeep(ctx))
		case state.Asleep:
			_ = n.wakeOnce(ctx, state)
		}

		if isUnreachable {
			graceFrom = waited
		}
		isGraceOver := !isUnreachable && waited-graceFrom >= n.HealthGrace
		if isGraceOver || waited >= n.ReadyTimeout+n.HealthGrace {
			return "", permanentError{failure}
		}
		return failure.Error(), nil
	})
}

// runChecks runs each check once.
func (n *nodeRun) runChecks(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, n.ReadyTimeout)
	defer cancel()

	if n.Image != nil {
		image, err := n.Image(ctx, n.name)
		if err != nil {
			return lifecycle.KindOf(err).Errorf("the running image is unknown: %w", err)
		}
		if image != n.UpgradeTemplateID {
			return permanentErrorf(lifecycle.Precondition, "runs the image %.80q, not %q", image, n.UpgradeTemplateID)
		}
	}

	if n.Health != nil {
		if err := n.Health(ctx, n.name); err != nil {
			return lifecycle.KindOf(err).Errorf("the health check failed: %w", err)
		}
	}
	return nil
}
