package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Worker is a worker node that is rebuilt, with the transports by which [PullImages] reaches the
// other workers. A Worker is a plain value, and safe for concurrent use if its transports are.
type Worker struct {
	API       kube.API
	Exec      lifecycle.Runner    // runs commands on the other workers
	Inventory lifecycle.Inventory // knows how to reach them
	Node      lifecycle.Node      // the worker that is rebuilt
	Quiet     bool                // tells the run's observers nothing, for example during a retry
}

type transport struct {
	name    string
	missing bool
}

// validate returns an error if a transport is missing, or if the node is not a worker.
func (w Worker) validate(needed ...transport) error {
	for _, t := range append([]transport{{"API", w.API == nil}}, needed...) {
		if t.missing {
			return lifecycle.Invalid.Errorf("Worker.%s is nil; set it", t.name)
		}
	}
	if err := lifecycle.CheckName(w.Node.Name); err != nil {
		return err
	}
	if w.Node.Role != lifecycle.Worker {
		return lifecycle.Precondition.Errorf("%s is a %q in the inventory, and these checks are for a worker",
			w.Node.Name, w.Node.Role)
	}
	return nil
}

// Option changes how a check works.
type Option func(*options)

type options struct {
	timeout, poll time.Duration // 0 means the default
	without       string
}

// WithTimeout sets how long a check waits for its condition. Default: 15 minutes. Values of 0 or
// less are ignored.
func WithTimeout(d time.Duration) Option { return func(o *options) { o.timeout = max(d, 0) } }

// WithPollInterval sets the polling interval. Default: 5 seconds. Values of 0 or less are ignored.
func WithPollInterval(d time.Duration) Option { return func(o *options) { o.poll = max(d, 0) } }

func newOptions(opts []Option) options {
	var o options
	for _, opt := range opts {
		opt(&o)
	}
	return o
}

// Defaults of [WithTimeout] and [WithPollInterval].
const (
	checkTimeout = 15 * time.Minute
	checkPoll    = 5 * time.Second
)

// conditionFunc reports whether a condition holds now, and why not.
type conditionFunc func(context.Context) (ok bool, why string, err error)

// waitUntil waits for a condition. On a timeout, it adds hint, which is advice for the operator, to
// the error.
func waitUntil(ctx context.Context, o options, what, hint string, cond conditionFunc) error {
	err := lifecycle.Wait(ctx, what, cmp.Or(o.poll, checkPoll), cmp.Or(o.timeout, checkTimeout), cond)
	if errors.Is(err, lifecycle.Timeout) {
		return fmt.Errorf("%w; %s", err, hint)
	}
	return err
}

// joinReasons joins the first five reasons to one line, and counts the others.
func joinReasons(reasons []string) string {
	const shown = 5
	if n := len(reasons) - shown; n > 0 {
		reasons = append(reasons[:shown:shown], fmt.Sprintf("and %d more", n))
	}
	return strings.Join(reasons, "; ")
}
