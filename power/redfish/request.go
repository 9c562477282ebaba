package redfish

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

const (
	maxReadAttempts = 3
	initialBackoff  = 100 * time.Millisecond
	maxRetryAfter   = 2 * time.Second // limit for a BMC's Retry-After
)

var errTooLarge = errors.New("the response is larger than Config.MaxBody")

// request is one request to a BMC.
type request struct {
	method    string
	path      string
	ifMatch   string
	anonymous bool // without authentication
	body      any  // as JSON; nil for none
}

// response is a BMC's HTTP response, with any status.
type response struct {
	status int
	header http.Header
	body   []byte
}

func (r response) isSuccess() bool { return r.status >= 200 && r.status <= 299 }

// transportError is the error of a request without a response.
type transportError struct {
	err        error
	sent       bool
	reusedConn bool // the request used an existing connection
}

func (e *transportError) Error() string { return e.err.Error() }
func (e *transportError) Unwrap() error { return e.err }

// asTransportError returns err as a *transportError, or nil. It does not unwrap, because a failed
// login, for example, wraps the *transportError of another request.
func asTransportError(err error) *transportError {
	transportErr, _ := err.(*transportError) //nolint:errorlint // not one further down
	return transportErr
}

// sendOnce sends one request without retries. An error is a *transportError.
func (s *session) sendOnce(ctx context.Context, r request) (response, error) {
	var connected, reused atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) {
		connected.Store(true)
		reused.Store(i.Reused)
	}}
	req, err := s.buildRequest(httptrace.WithClientTrace(ctx, trace), r)
	if err != nil {
		return response{}, &transportError{err: err}
	}

	resp, err := s.client.Do(req)
	if err != nil {
		for ue := (*url.Error)(nil); errors.As(err, &ue); {
			err = ue.Err // drop the URL, which the caller's message has already
		}
		// A custom RoundTripper may not call the trace hooks: then assume that the request was
		// sent.
		return response{}, &transportError{
			err: err, sent: connected.Load() || s.transport == nil, reusedConn: reused.Load(),
		}
	}
	defer resp.Body.Close()

	reply := response{status: resp.StatusCode, header: resp.Header}
	reply.body, err = io.ReadAll(io.LimitReader(resp.Body, s.cfg.MaxBody+1))
	if err == nil && int64(len(reply.body)) > s.cfg.MaxBody {
		err = errTooLarge
	}
	if err != nil && r.method == http.MethodGet {
		return response{}, &transportError{err: err, sent: true}
	}
	return reply, nil // the status is the response to a command, even without a body
}

func (s *session) buildRequest(ctx context.Context, r request) (*http.Request, error) {
	var body io.Reader
	if r.body != nil {
		data, err := json.Marshal(r.body)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(data)
	}

	req, err := http.NewRequestWithContext(ctx, r.method, "https://"+s.addr+r.path, body)
	if err != nil {
		return nil, errors.New("the request is malformed")
	}

	req.Header.Set("Accept", "application/json")
	req.Header.Set("OData-Version", "4.0")
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if r.ifMatch != "" {
		req.Header.Set("If-Match", r.ifMatch)
	}

	switch {
	case r.anonymous:
	case s.token != "":
		req.Header.Set("X-Auth-Token", s.token)
	default:
		req.SetBasicAuth(s.cred.Username, s.cred.Password.Reveal())
	}
	return req, nil
}

// getJSONObject reads a resource, and retries when the BMC is busy.
func (s *session) getJSONObject(ctx context.Context, path string) (jsonObject, response, error) {
	return s.getWithRetry(ctx, request{method: http.MethodGet, path: path}, s.sendAuthenticated)
}

func (s *session) getWithRetry(
	ctx context.Context, r request, send func(context.Context, request) (response, error),
) (o jsonObject, reply response, err error) {
	pause := initialBackoff
	for n := range maxReadAttempts {
		reply, err = send(ctx, r)
		if n+1 == maxReadAttempts || !shouldRetryRead(reply, err) {
			break
		}
		if !sleepIfTimeRemains(ctx, max(pause, reply.retryAfter())) {
			break
		}
		pause *= 2
	}

	switch {
	case err != nil:
		return nil, reply, s.noResponseError(ctx, "return "+r.path, err)
	case !reply.isSuccess():
		return nil, reply, s.statusError("return "+r.path, reply, reply.readErrorKind())
	}

	media, _, mediaErr := mime.ParseMediaType(reply.header.Get("Content-Type"))
	if mediaErr == nil && media != "application/json" { // a missing or malformed header is tolerated
		return nil, reply, s.errorf(lifecycle.Invalid,
			"the BMC at %s responded to %s with %s instead of JSON: check that this is its address", s.addr, r.path,
			sanitizeLine(media))
	}
	if o, err = parseStrictJSONObject(reply.body); err != nil {
		return nil, reply, s.errorf(lifecycle.Invalid,
			"the BMC at %s, asked for %s: %w: check that this is its address, or upgrade its firmware",
			s.addr, r.path, err)
	}
	return o, reply, nil
}

// shouldRetryRead reports whether to retry a read.
func shouldRetryRead(reply response, err error) bool {
	if asTransportError(err) != nil {
		return !isCertificateError(err) && !errors.Is(err, errTooLarge)
	}
	if err != nil {
		return false
	}

	isServerError := reply.status >= 500 && reply.status != http.StatusNotImplemented
	return isServerError || reply.status == http.StatusTooManyRequests || reply.status == http.StatusRequestTimeout
}

// retryAfter returns the pause that the BMC asks for, up to maxRetryAfter.
func (r response) retryAfter() time.Duration {
	s, err := strconv.Atoi(r.header.Get("Retry-After"))
	if err != nil || s < 0 {
		return 0
	}
	return time.Duration(min(s, int(maxRetryAfter/time.Second))) * time.Second
}

// sleepIfTimeRemains waits for d, and reports false if ctx ends, or would end, before then.
func sleepIfTimeRemains(ctx context.Context, d time.Duration) bool {
	if end, ok := ctx.Deadline(); ok && time.Until(end) <= d {
		return false
	}
	return clock.Sleep(ctx, d) == nil
}

// sendCommand sends a command once. If the BMC refuses it, the response is returned with the error.
func (s *session) sendCommand(ctx context.Context, what string, r request) (response, error) {
	reply, err := s.sendAuthenticated(ctx, r)
	transportErr := asTransportError(err)
	switch {
	case transportErr != nil && transportErr.sent:
		return reply, s.errorf(lifecycle.Unknown,
			"%s was sent to the BMC at %s and got no response; check the machine before retrying: %w",
			what, s.addr, transportErr.err)
	case err != nil:
		return reply, s.noResponseError(ctx, "accept "+what, err)
	case reply.isSuccess():
		return reply, nil
	}
	return reply, s.statusError("accept "+what, reply, reply.commandErrorKind())
}
