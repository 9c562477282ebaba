package crus

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

// verifyImageAndHealth runs the site's checks, and keeps the node drained and awake meanwhile.
// Failures are retried for HealthGrace, because a node registers before all of its services are up.
// A node that is unreachable gets up to ReadyTimeout more.
func (n *nodeRun) verifyImageAndHealth(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	if n.Image == nil && n.Health == nil {
		return nil
	}

	var graceFrom time.Duration // the value of waited when the node was last unreachable
	return n.pollUntil(ctx, "the checks", func(ctx context.Context, waited time.Duration) (string, error) {
		began := time.Now()
		failure := n.runChecks(ctx)
		if failure == nil {
			return "", nil
		}
		if isPermanent(failure) || ctx.Err() != nil {
			return "", failure
		}
		waited += time.Since(began)

		isUnreachable := lifecycle.KindOf(failure).Temporary()
		if state, err := n.readWLMState(ctx); err == nil { // otherwise the next poll tries again
			isUnreachable = isUnreachable || !state.Responding
			n.drainOrWakeIfNeeded(ctx, state)
		}
		if isUnreachable {
			graceFrom = waited
		}

		isGraceOver := !isUnreachable && waited-graceFrom >= n.HealthGrace
		hasTimedOut := waited >= n.ReadyTimeout+n.HealthGrace
		if isGraceOver || hasTimedOut {
			return "", permanentError{failure}
		}
		return failure.Error(), nil // keep waiting, with the failure as the reason
	})
}

// drainOrWakeIfNeeded undoes a resume or a power-down that happened during the checks. It ignores
// errors, because the next poll retries the change.
func (n *nodeRun) drainOrWakeIfNeeded(ctx context.Context, state Node) {
	switch {
	case !state.Drained:
		_ = n.drainInWLM(ctx, n.reasonToKeep(ctx))
	case state.Asleep:
		_ = n.wakeOnce(ctx, state)
	}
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
