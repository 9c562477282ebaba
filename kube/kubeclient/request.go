package kubeclient

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/kube"
)

// A request is one API call, with the context for its error messages.
type request struct {
	host   string // the node, if any
	action string // completes "cannot …", such as "evict pod default/web-0"

	method      string
	path        string
	params      map[string]string
	body        any    // nil means no body
	contentType string // content type of body; "" is application/json

	isDryRun      bool
	isPaged       bool         // read a list in pages of pageSize
	evictedPod    *kube.PodRef // set for evictions, whose errors are classified differently
	mayBeUnserved bool         // report an unserved resource as NotFound, not as a wrong server address
}

func (r request) isWrite() bool { return r.method != http.MethodGet }

// readRetries limits how often a read is retried when the server asks for a retry.
const readRetries = 3

var (
	errNoResponse   = errors.New("the API server did not respond in time")
	errNotAPIServer = errors.New("the response is not from an API server: check the address and any proxies")
)

// invalidError returns the error for a call that cannot be sent.
func invalidError(host, format string, args ...any) error {
	return lifecycle.Wrap(lifecycle.Invalid.Errorf(format, args...), host)
}

// doRequest sends the request and decodes the response. If into is nil, it only checks that the
// response is an API object.
func (c *client) doRequest(ctx context.Context, r request, into any) error {
	core, err := c.restClient()
	if err != nil {
		return invalidError(r.host, "%w", err)
	}

	r.isDryRun = c.isDryRun
	limited, cancel := context.WithTimeoutCause(ctx, c.cfg.Timeout, fmt.Errorf("%w (%s)", errNoResponse, c.cfg.Timeout))
	defer cancel()

	trace := newRequestTrace()
	for attempt := 0; ; attempt++ {
		raw, err := r.sendAndReadBody(trace.attachToContext(limited), core)
		if err == nil {
			err = decodeResponse(raw, into)
		}
		if err == nil {
			return nil
		}

		mayRetry := !r.isWrite() && attempt < readRetries
		if !mayRetry || !waitForRetryAfter(limited, err) {
			return r.classifyError(ctx, limited, trace, err)
		}
	}
}

// waitForRetryAfter sleeps for the server's Retry-After delay and reports whether to retry. It
// returns false if the server sent no delay, or if ctx would end first.
func waitForRetryAfter(ctx context.Context, err error) bool {
	var statusErr *apierrors.StatusError
	if !errors.As(err, &statusErr) {
		return false
	}
	if code := statusErr.ErrStatus.Code; code != http.StatusTooManyRequests && code < 500 {
		return false
	}

	after := retryAfter(statusErr.ErrStatus)
	deadline, hasDeadline := ctx.Deadline()
	exceedsDeadline := hasDeadline && time.Until(deadline) <= after
	if after <= 0 || exceedsDeadline {
		return false
	}
	return clock.Sleep(ctx, after) == nil
}

func (r request) sendAndReadBody(ctx context.Context, core rest.Interface) ([]byte, error) {
	body, err := r.sendWithAuthRetry(ctx, core)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(body)
}

// maxAuthAttempts is the number of 401 or 403 responses after which the client gives up. An API
// server that has just started has not yet loaded its roles and service accounts. Rejected requests
// have no effect, so retrying them is safe.
const maxAuthAttempts = 6

var authRetryDelay = time.Second

// sendWithAuthRetry returns the body of a successful response.
func (r request) sendWithAuthRetry(ctx context.Context, core rest.Interface) (io.ReadCloser, error) {
	for tries := 1; ; tries++ {
		body, err := r.sendOnce(ctx, core)
		if tries == maxAuthAttempts || !isAuthError(err) || clock.Sleep(ctx, authRetryDelay) != nil {
			return body, err
		}
	}
}

// sendOnce sends the request once. It uses client-go's Request.Stream because, unlike Do, Stream
// does not log or retry after a broken connection.
func (r request) sendOnce(ctx context.Context, core rest.Interface) (io.ReadCloser, error) {
	req := core.Verb(r.method).AbsPath(r.path).SetHeader("Accept", "application/json")
	for name, value := range r.params {
		if value != "" {
			req.Param(name, value)
		}
	}
	if r.isDryRun {
		req.Param("dryRun", metav1.DryRunAll)
	}

	if r.body != nil {
		raw, err := json.Marshal(r.body)
		if err != nil {
			return nil, err
		}
		req.Body(raw).SetHeader("Content-Type", cmp.Or(r.contentType, "application/json"))
	}

	req.MaxRetries(0) // client-go would sleep silently after a Retry-After response; see waitForRetryAfter
	return req.Stream(ctx)
}

// decodeResponse decodes an API object. It rejects a response without a kind, such as a proxy's
// login page.
func decodeResponse(raw []byte, into any) error {
	var head metav1.TypeMeta
	if err := json.Unmarshal(raw, &head); err != nil {
		return errNotAPIServer
	}
	if head.Kind == "" {
		return errNotAPIServer
	}

	if into == nil {
		return nil
	}
	if err := json.NewDecoder(bytes.NewReader(raw)).Decode(into); err != nil {
		return fmt.Errorf("%w (%s %w)", errNotAPIServer, head.Kind, err)
	}
	return nil
}

// A resourceRef identifies a resource in a URL path.
type resourceRef struct {
	group, version, namespace, resource, name, sub string
}

// urlPath returns the path of the URL, or an error that names the invalid part.
func (r resourceRef) urlPath() (string, error) {
	if r.resource == "" || r.version == "" {
		return "", errors.New("the resource or its version is empty: set both")
	}
	for _, part := range []struct{ what, value string }{
		{"group", r.group}, {"version", r.version}, {"namespace", r.namespace}, {"resource", r.resource},
		{"name", r.name},
	} {
		if problems := rest.IsValidPathSegmentName(part.value); len(problems) > 0 {
			return "", fmt.Errorf("%q is not a valid %s: %s", part.value, part.what, problems[0])
		}
	}

	p := path.Join("/apis", r.group, r.version)
	if r.group == "" {
		p = path.Join("/api", r.version)
	}
	if r.namespace != "" {
		p = path.Join(p, "namespaces", r.namespace)
	}
	return path.Join(p, r.resource, r.name, r.sub), nil
}
