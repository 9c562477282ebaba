package httpx

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-retryablehttp"

	"github.com/ncnkit/lifecycle"
)

const (
	defaultTimeout = 30 * time.Second
	maxRetries     = 4
	minWait        = 200 * time.Millisecond
	maxWait        = 5 * time.Second
)

var errTooLarge = errors.New("the response exceeds the size limit")

// withTimeoutAndRedirectPolicy returns a copy of hc that has a timeout, and follows redirects only
// for reads on the same host and scheme. Most redirects would turn a write into a read that looks
// like a success.
func withTimeoutAndRedirectPolicy(hc *http.Client, timeout time.Duration) *http.Client {
	if hc == nil {
		hc = &http.Client{}
	}
	client := *hc
	switch {
	case timeout > 0:
		client.Timeout = timeout
	case client.Timeout <= 0:
		client.Timeout = defaultTimeout
	}

	client.CheckRedirect = func(req *http.Request, via []*http.Request) error {
		from := via[len(via)-1]
		read := from.Method == http.MethodGet || from.Method == http.MethodHead
		if !read || req.URL.Host != from.URL.Host || req.URL.Scheme != from.URL.Scheme || len(via) >= 10 {
			return http.ErrUseLastResponse
		}
		if hc.CheckRedirect != nil {
			return hc.CheckRedirect(req, via)
		}
		return nil
	}
	return &client
}

// NewRetryClient returns a retrying client on top of hc. The client logs nothing, backs off with
// jitter for at most 5 s, and returns the last response when it gives up. Its CheckRetry is
// retryablehttp's default, which is safe only for reads.
func NewRetryClient(hc *http.Client) *retryablehttp.Client {
	return &retryablehttp.Client{
		HTTPClient:   hc,
		RetryWaitMin: minWait,
		RetryWaitMax: maxWait,
		RetryMax:     maxRetries,
		CheckRetry:   retryablehttp.DefaultRetryPolicy,
		Backoff:      jitteredBackoff,
		ErrorHandler: retryablehttp.PassthroughErrorHandler,
	}
}

// jitteredBackoff also caps the server's Retry-After at hi.
func jitteredBackoff(lo, hi time.Duration, attempt int, resp *http.Response) time.Duration {
	d := min(retryablehttp.DefaultBackoff(lo, hi, attempt, resp), hi)
	return d/2 + time.Duration(rand.Float64()*float64(d/2))
}

// sendWithRetry sends r, retries where that is safe, and returns the response whatever its status.
func (c *Client) sendWithRetry(
	ctx context.Context, r Request, body []byte, contentType string, token lifecycle.Secret,
) (Response, error) {
	var attempt attemptTracker
	req, err := retryablehttp.NewRequestWithContext(attempt.withTrace(ctx), r.Method, c.requestURL(r), body)
	if err != nil {
		// The error would quote the URL.
		return Response{}, lifecycle.Invalid.Errorf("%s is not a valid request", c.describeRequest(r))
	}
	req.Header.Set("Accept", "application/json, application/problem+json")
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if !token.IsZero() {
		req.Header.Set("Authorization", "Bearer "+token.Reveal())
	}

	var out Response
	req.SetResponseHandler(func(resp *http.Response) error {
		response, err := c.readResponse(resp)
		if err == nil { // a partial response must not be mistaken for that of a later attempt
			out = response
		}
		return err
	})
	rc := NewRetryClient(c.http)
	rc.RequestLogHook = func(retryablehttp.Logger, *http.Request, int) { attempt.reset() }
	rc.CheckRetry = attempt.retryPolicy(r.isSafeToRepeat())

	resp, err := rc.Do(req)
	if err == nil && out.Status == 0 {
		out, err = c.readResponse(resp) // the retries are exhausted, and the last response is still unread
	}
	if err != nil {
		return Response{}, c.transportError(ctx, r, &attempt, err)
	}
	return out, nil
}

func (c *Client) requestURL(r Request) string {
	u := c.base.JoinPath(r.Path)
	u.RawQuery = r.Query.Encode()
	return u.String()
}

// readResponse reads the whole body, up to MaxBytes, and closes it.
func (c *Client) readResponse(resp *http.Response) (Response, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, c.cfg.MaxBytes+1))
	if err == nil && int64(len(body)) > c.cfg.MaxBytes {
		err = errTooLarge
	}
	return Response{Status: resp.StatusCode, Header: resp.Header, Body: body}, err
}

// transportError returns the error for a request without a response. The *url.Error is unwrapped,
// because it quotes the query.
func (c *Client) transportError(ctx context.Context, r Request, attempt *attemptTracker, err error) error {
	var ue *url.Error
	for errors.As(err, &ue) {
		err = ue.Err
	}

	switch {
	case !r.isSafeToRepeat() && !attempt.wasNothingSent(err):
		return lifecycle.Unknown.Errorf("%s was sent and its response lost (%w): check whether it took effect before "+
			"sending it again", c.describeRequest(r), err)
	case ctx.Err() != nil:
		return lifecycle.KindOf(ctx.Err()).Errorf("stopped while waiting for the response to %s: %w",
			c.describeRequest(r), err)
	case errors.Is(err, errTooLarge):
		return lifecycle.Invalid.Errorf("%s: %w: check that the URL leads to %s", c.describeRequest(r), err,
			c.cfg.Service)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return lifecycle.Unavailable.Errorf("%s: %w: give the HTTP client the site's CA", c.describeRequest(r),
			lifecycle.WrapOption(err, "tls.Config.RootCAs"))
	}
	return lifecycle.Unavailable.Errorf("%s: no response (%w): check that %s is up and can be reached from here",
		c.describeRequest(r), err, c.cfg.Service)
}

// attemptTracker records whether any part of one attempt may have reached the server.
type attemptTracker struct{ requestedConn, gotConn atomic.Bool }

func (a *attemptTracker) withTrace(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { a.requestedConn.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { a.gotConn.Store(true) },
	})
}

func (a *attemptTracker) reset() {
	a.requestedConn.Store(false)
	a.gotConn.Store(false)
}

// wasNothingSent reports whether nothing was sent for certain: a connection was requested but not
// obtained. With a transport that calls no trace hooks, only a dial error counts.
func (a *attemptTracker) wasNothingSent(err error) bool {
	if a.requestedConn.Load() {
		return !a.gotConn.Load()
	}
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// retryPolicy decides whether to retry. An unsafe request is retried only if nothing was sent, or
// the server returned 429.
func (a *attemptTracker) retryPolicy(safe bool) retryablehttp.CheckRetry {
	return func(ctx context.Context, resp *http.Response, err error) (bool, error) {
		wasNotSent := err != nil && a.wasNothingSent(err)
		switch {
		case errors.Is(err, errTooLarge):
			return false, nil
		case safe || wasNotSent:
			return retryablehttp.DefaultRetryPolicy(ctx, resp, err)
		case ctx.Err() != nil:
			return false, nil //nolint:nilerr // the response, if there is one, still counts
		}
		return err == nil && resp.StatusCode == http.StatusTooManyRequests, nil
	}
}

// decodeJSON decodes exactly one JSON value, and keeps numbers as text. If out is nil, the body may
// be empty.
func decodeJSON(body []byte, out any) error {
	body = bytes.TrimSpace(body)
	if out == nil {
		if len(body) == 0 || json.Valid(body) {
			return nil
		}
		return errors.New("the body is not JSON")
	}

	dec := json.NewDecoder(bytes.NewReader(body))
	dec.UseNumber()
	if err := dec.Decode(out); err != nil {
		return fmt.Errorf("the body is not the JSON that was expected: %s", describeJSONError(err))
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return errors.New("the body has unexpected data after the JSON value")
	}
	return nil
}

// describeJSONError names the position of a decoding error without quoting the content.
func describeJSONError(err error) string {
	var syntax *json.SyntaxError
	var typ *json.UnmarshalTypeError
	switch {
	case errors.As(err, &syntax):
		return fmt.Sprintf("syntax, at byte %d", syntax.Offset)
	case errors.As(err, &typ):
		return fmt.Sprintf("type of %q, at byte %d", typ.Field, typ.Offset)
	case errors.Is(err, io.EOF):
		return "it is empty"
	case errors.Is(err, io.ErrUnexpectedEOF):
		return "it ends too early"
	}
	return strings.TrimSpace(fmt.Sprintf("%T", err))
}
