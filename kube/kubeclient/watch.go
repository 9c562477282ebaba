package kubeclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ncnkit/lifecycle/kube"
)

// watchTimeout is how long the server keeps a watch open. Reconnecting periodically lets a load
// balancer move the connection to another server.
const watchTimeout = 5 * time.Minute

// watchIdleTimeout ends a watch that has received nothing for this long. It is twice the bookmark
// interval.
const watchIdleTimeout = 2 * time.Minute

var errIdle = errors.New("the watch received no events")

// WatchPods calls handler for each change after version, in order and in the caller's goroutine. It
// returns an error if ctx ends or handler fails, a [kube.GoneError] if the version has expired, and
// Unavailable if the connection breaks. It returns nil if the server closes the watch, which
// happens within five minutes, or sends nothing for two minutes. The caller should
// then list the pods again.
func (c *client) WatchPods(
	ctx context.Context, q kube.PodQuery, version string, handler func(kube.PodChange) error,
) error {
	r, err := newPodListRequest("watch pods", q)
	if err != nil {
		return err
	}
	if version == "" {
		return invalidError(q.Node, "the version is empty: pass the resource version of a pod list")
	}
	core, err := c.restClient()
	if err != nil {
		return invalidError(q.Node, "%w", err)
	}

	r.params["watch"] = "true"
	r.params["allowWatchBookmarks"] = "true"
	r.params["resourceVersion"] = version
	r.params["timeoutSeconds"] = strconv.Itoa(int(watchTimeout.Seconds()))

	bounded, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(c.cfg.Timeout, func() { cancel(fmt.Errorf("%w (%s)", errNoResponse, c.cfg.Timeout)) })
	defer timer.Stop()

	trace := newRequestTrace()
	body, err := r.sendWithAuthRetry(trace.attachToContext(bounded), core)
	timer.Stop()
	if err != nil {
		return wrapGoneError(r.classifyError(ctx, bounded, trace, err), version)
	}
	defer body.Close()

	idleTimer := time.AfterFunc(watchIdleTimeout, func() { cancel(errIdle) })
	defer idleTimer.Stop()
	err = readWatchEvents(ctx, json.NewDecoder(body), idleTimer, handler)

	var fromHandler handlerError
	if errors.As(err, &fromHandler) {
		return fromHandler.error
	}
	endedNormally := errors.Is(err, io.EOF) || errors.Is(context.Cause(bounded), errIdle)
	if endedNormally && ctx.Err() == nil {
		return nil
	}
	return wrapGoneError(r.classifyError(ctx, bounded, trace, err), version)
}

// A handlerError wraps an error from the caller's callback, to distinguish it from connection
// errors.
type handlerError struct{ error }

// readWatchEvents reads events until there are no more. idleTimer runs only during a read, because
// time spent in the handler does not count as idle.
func readWatchEvents(
	ctx context.Context, events *json.Decoder, idleTimer *time.Timer, handler func(kube.PodChange) error,
) error {
	for ctx.Err() == nil {
		var e struct {
			Type   string          `json:"type"`
			Object json.RawMessage `json:"object"`
		}
		idleTimer.Reset(watchIdleTimeout)
		err := events.Decode(&e)
		idleTimer.Stop()
		if syntax := new(json.SyntaxError); errors.As(err, &syntax) {
			return fmt.Errorf("%w (%w)", errNotAPIServer, err)
		}
		if err != nil {
			return err
		}

		change, ok, err := decodePodEvent(e.Type, e.Object)
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		if err := handler(change); err != nil {
			return handlerError{err}
		}
	}
	return ctx.Err()
}

// decodePodEvent decodes an event. ok is false for a bookmark, which contains no change.
func decodePodEvent(event string, raw json.RawMessage) (change kube.PodChange, ok bool, err error) {
	switch event {
	case "BOOKMARK":
		return kube.PodChange{}, false, nil
	case "ERROR":
		var status metav1.Status
		if err := json.Unmarshal(raw, &status); err != nil {
			return kube.PodChange{}, false, fmt.Errorf("%w (ERROR %w)", errNotAPIServer, err)
		}
		return kube.PodChange{}, false, &apierrors.StatusError{ErrStatus: status}
	case "ADDED", "MODIFIED", "DELETED":
		var p corev1.Pod
		if err := json.Unmarshal(raw, &p); err != nil {
			return kube.PodChange{}, false, fmt.Errorf("%w (%s %w)", errNotAPIServer, event, err)
		}
		return kube.PodChange{Deleted: event == "DELETED", Pod: convertPod(p)}, true, nil
	}
	return kube.PodChange{}, false, fmt.Errorf("%w (event %q)", errNotAPIServer, event)
}
