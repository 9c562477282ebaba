package httpx

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// Config configures a [Client].
type Config struct {
	Service string                // name of the service in errors: "BSS"
	URL     string                // base URL, with any prefix: "https://api-gw-service-nmn.local/apis/bss"
	HTTP    *http.Client          // for a CA bundle, proxy or tracing; default: a plain client
	Tokens  lifecycle.TokenSource // default: no token is sent
	// Timeout limits one attempt, including the body. Default: the timeout of HTTP, or else 30 s.
	Timeout  time.Duration
	MaxBytes int64 // limit for a response body; default: 8 MiB
}

// Client sends requests to one service. A Client is safe for concurrent use.
type Client struct {
	cfg  Config
	http *http.Client
	base *url.URL
	err  error // error in the configuration, which the first request reports
}

// New returns a client, and does no I/O; the first use reports a bad configuration as Invalid.
func New(cfg Config) *Client {
	c := &Client{cfg: cfg}
	c.cfg.MaxBytes = cmp.Or(cfg.MaxBytes, 8<<20)
	c.base, c.err = parseBaseURL(cfg)
	c.err = cmp.Or(c.err, clock.CheckNotNegative("Config.Timeout", cfg.Timeout))
	c.http = withTimeoutAndRedirectPolicy(cfg.HTTP, cfg.Timeout)
	return c
}

// parseBaseURL never quotes the URL in errors, because the URL may contain a password.
func parseBaseURL(cfg Config) (*url.URL, error) {
	u, err := url.Parse(cfg.URL)
	if err != nil || !isBaseURL(u) {
		return nil, lifecycle.Invalid.Errorf("the URL of %s is missing or not of the form "+
			"https://host[:port][/prefix]: correct the configuration", cfg.Service)
	}
	return u, nil
}

func isBaseURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return isHTTP && u.Host != "" && u.RawQuery == "" && u.Fragment == ""
}

// Request is one HTTP request. At most one of JSON and Form may be set.
type Request struct {
	Method     string
	Path       string             // appended to the base URL; the caller escapes variable parts
	Query      url.Values         // never quoted in errors
	JSON       any                // body, as JSON
	Form       url.Values         // body, as application/x-www-form-urlencoded
	Repeatable bool               // the request is idempotent, so it may be retried
	Secrets    []lifecycle.Secret // redacted from the service's error texts, in addition to the token
}

// isSafeToRepeat reports whether the request may be retried without checking its effect.
func (r Request) isSafeToRepeat() bool {
	return r.Repeatable || r.Method == http.MethodGet || r.Method == http.MethodHead
}

// Response is a response with a 2xx status.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// Do sends r and decodes the response into out with [json.Decoder.UseNumber]; with a nil out the
// response must be empty or JSON. Errors have no Op; the caller wraps them. Their kinds:
//
//   - Invalid: a bad configuration or request, 400, 405, 413, 415 and 422, a redirect, a response
//     that is not JSON;
//   - Unauthenticated 401, Denied 403, NotFound 404 and 410, Conflict 409, 412 and 423;
//   - Unavailable: 408, 429, 5xx, no connection; for a read also a response that was cut or late;
//   - Unknown: a write was sent and its response lost, or a gateway returned 502, 503 or 504 in the
//     service's stead;
//   - Canceled and Timeout when ctx ended and nothing was changed.
//
// A [StatusError] is in the chain when the service responded.
func (c *Client) Do(ctx context.Context, r Request, out any) (Response, error) {
	if c.err != nil {
		return Response{}, c.err
	}
	if err := ctx.Err(); err != nil {
		return Response{}, lifecycle.KindOf(err).Errorf("no request was sent to %s: %w", c.cfg.Service, err)
	}

	resp, token, err := c.sendWithToken(ctx, r)
	if err != nil {
		return Response{}, err
	}
	if resp.Status < 200 || resp.Status > 299 {
		return Response{}, c.statusError(r, resp, token)
	}

	if err := decodeJSON(resp.Body, out); err != nil {
		return Response{}, lifecycle.Invalid.Errorf(
			"%s returned %d, but not as %s does (%w): check that its URL leads to the service",
			c.describeRequest(r), resp.Status, c.cfg.Service, err)
	}
	return resp, nil
}

// sendWithToken sends r with a token. After a 401, the request has had no effect, and is sent once
// more with a fresh token.
func (c *Client) sendWithToken(ctx context.Context, r Request) (resp Response, token lifecycle.Secret, err error) {
	body, contentType, err := r.encodeBody()
	if err != nil {
		return Response{}, token, err
	}

	for _, fresh := range []bool{false, true} {
		if c.cfg.Tokens != nil {
			if token, err = c.cfg.Tokens.Token(ctx, fresh); err != nil {
				return Response{}, token, err
			}
		}
		resp, err = c.sendWithRetry(ctx, r, body, contentType, token)
		if err != nil {
			return resp, token, err
		}
		if resp.Status != http.StatusUnauthorized || c.cfg.Tokens == nil {
			break
		}
	}
	return resp, token, nil
}

func (r Request) encodeBody() (body []byte, contentType string, err error) {
	switch {
	case r.Form != nil:
		return []byte(r.Form.Encode()), "application/x-www-form-urlencoded", nil
	case r.JSON != nil:
		body, err = json.Marshal(r.JSON)
		if err != nil {
			err = lifecycle.Invalid.Errorf("the request cannot be written as JSON: %w", err)
		}
		return body, "application/json", err
	}
	return nil, "", nil
}

// describeRequest formats a request for errors, without the query and user information, which may
// contain secrets.
func (c *Client) describeRequest(r Request) string {
	u := url.URL{Scheme: c.base.Scheme, Host: c.base.Host, Path: c.base.JoinPath(r.Path).Path}
	return fmt.Sprintf("%s %s", r.Method, u.String())
}
