package crus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Limits for probing the image and health of the selected nodes.
const (
	maxConcurrentProbes = 8
	imageTimeout        = 30 * time.Second
	healthTimeout       = 5 * time.Minute
	probeAttempts       = 3
	probeRetryDelay     = 2 * time.Second
)

// probeResult is the result of probeNode.
type probeResult struct {
	condition Condition
	fault     error // the error from Session.Health
}

// probeNodes probes the nodes that could be skipped and returns a zero result for all others. The
// error reports the nodes whose image could not be read.
func (s Session) probeNodes(ctx context.Context, states []Node) ([]probeResult, error) {
	probed, errs := make([]probeResult, len(states)), make([]error, len(states))
	if s.Image == nil || s.RebootCurrent || s.isOriginalRequest() {
		return probed, nil
	}

	var readers guard.Group
	for first := range maxConcurrentProbes {
		readers.Go(func() {
			for i := first; i < len(states) && ctx.Err() == nil; i += maxConcurrentProbes {
				// Do not probe a node that another session has drained, because that session may
				// not have verified it yet.
				if states[i].Responding && !states[i].IsDrainedBySession() && !states[i].hasFailureMark() {
					probed[i], errs[i] = s.probeNode(ctx, states[i].Name)
				}
			}
		})
	}
	readers.Wait()

	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		return probed, fmt.Errorf("nodes whose image is unknown are upgraded (%d in all), such as %w",
			len(errs), errs[0])
	}
	return probed, nil
}

// probeNode returns the condition Current or Unhealthy for a node that runs the session's image,
// and no condition otherwise. The image alone does not show that the node was upgraded, because the
// node may have failed its health check after that boot.
func (s Session) probeNode(ctx context.Context, node string) (probeResult, error) {
	var image string
	err := probeWithRetries(ctx, "Image", imageTimeout, func(ctx context.Context) (err error) {
		image, err = s.Image(ctx, node)
		return err
	})
	switch {
	case err != nil:
		return probeResult{}, fmt.Errorf("%s: %w", node, err)
	case image != s.UpgradeTemplateID:
		return probeResult{}, nil
	case s.Health == nil:
		return probeResult{condition: Current}, nil
	}

	check := func(ctx context.Context) error { return s.Health(ctx, node) }
	if fault := probeWithRetries(ctx, "Health", healthTimeout, check); fault != nil {
		return probeResult{Unhealthy, fault}, nil //nolint:nilerr // the fault is part of the result
	}
	return probeResult{condition: Current}, nil
}

// probeWithRetries calls probe until it succeeds or runs out of attempts or time, and returns the
// last error. It retries so that a single dropped connection does not cause a reboot.
func probeWithRetries(
	ctx context.Context, name string, timeout time.Duration, probe func(context.Context) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		err := guard.Call(name, func() error { return probe(ctx) })
		if err == nil {
			return nil
		}
		if attempt == probeAttempts || clock.Sleep(ctx, probeRetryDelay) != nil {
			return err
		}
	}
}
