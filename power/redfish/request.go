package redfish

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"strings"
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
	l, _ := err.(*transportError) //nolint:errorlint // not one further down
	return l
}

// sendOnce sends one request without retries. An error is a *transportError.
func (s *session) sendOnce(ctx context.Context, r request) (response, error) {
	var connected, old atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) {
		connected.Store(true)
		old.Store(i.Reused)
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
			err: err, sent: connected.Load() || s.transport == nil, reusedConn: old.Load(),
		}
	}
	defer resp.Body.Close()
	a := response{status: resp.StatusCode, header: resp.Header}
	a.body, err = io.ReadAll(io.LimitReader(resp.Body, s.cfg.MaxBody+1))
	if err == nil && int64(len(a.body)) > s.cfg.MaxBody {
		err = errTooLarge
	}
	if err != nil && r.method == http.MethodGet {
		return response{}, &transportError{err: err, sent: true}
	}
	return a, nil // the status is the response to a command, even without a body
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
) (o jsonObject, a response, err error) {
	pause := initialBackoff
	for n := range maxReadAttempts {
		a, err = send(ctx, r)
		if n+1 == maxReadAttempts || !shouldRetryRead(a, err) || !sleepIfTimeRemains(ctx, max(pause, a.retryAfter())) {
			break
		}
		pause *= 2
	}
	switch {
	case err != nil:
		return nil, a, s.noResponseError(ctx, "return "+r.path, err)
	case a.status < 200 || a.status > 299:
		return nil, a, s.statusError("return "+r.path, a, false)
	}
	if media, _, err := mime.ParseMediaType(a.header.Get("Content-Type")); err == nil && media != "application/json" {
		return nil, a, s.errorf(lifecycle.Invalid,
			"the BMC at %s responded to %s with %s instead of JSON: check that this is its address", s.addr, r.path,
			sanitizeLine(media))
	}
	if o, err = parseStrictJSONObject(a.body); err != nil {
		return nil, a, s.errorf(lifecycle.Invalid,
			"the BMC at %s, asked for %s: %w: check that this is its address, or upgrade its firmware",
			s.addr, r.path, err)
	}
	return o, a, nil
}

// shouldRetryRead reports whether to retry a read.
func shouldRetryRead(a response, err error) bool {
	if asTransportError(err) != nil {
		return !isCertificateError(err) && !errors.Is(err, errTooLarge)
	}
	return err == nil && (a.status >= 500 && a.status != http.StatusNotImplemented ||
		a.status == http.StatusTooManyRequests || a.status == http.StatusRequestTimeout)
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
	a, err := s.sendAuthenticated(ctx, r)
	l := asTransportError(err)
	switch {
	case l != nil && l.sent:
		return a, s.errorf(lifecycle.Unknown,
			"%s was sent to the BMC at %s and got no response; check the machine before retrying: %w",
			what, s.addr, l.err)
	case err != nil:
		return a, s.noResponseError(ctx, "accept "+what, err)
	case a.status >= 200 && a.status <= 299:
		return a, nil
	}
	return a, s.statusError("accept "+what, a, true)
}

// isCertificateError reports whether the BMC's certificate was refused.
func isCertificateError(err error) bool {
	var chain *tls.CertificateVerificationError
	return errors.As(err, &chain) || errors.Is(err, errPinMismatch)
}

// noResponseError returns the error for a read without a response, or for a request that was not
// sent.
func (s *session) noResponseError(ctx context.Context, what string, err error) error {
	var e *lifecycle.Error
	switch {
	case errors.As(err, &e):
		return err
	case isCertificateError(err):
		return s.errorf(lifecycle.Denied,
			"the BMC at %s has an untrusted certificate, nothing was sent: set Config.Roots, or verify its "+
				"fingerprint and add it to Config.Pins: %w", s.addr, err)
	case errors.Is(err, errTooLarge):
		return s.errorf(lifecycle.Invalid, "the BMC at %s was asked to %s: %w: check that this is its address",
			s.addr, what, err)
	case ctx.Err() != nil:
		return s.errorf(lifecycle.Unavailable,
			"the BMC at %s did not %s in time: check its network, and whether Redfish is enabled: %w",
			s.addr, what, err)
	}
	return s.errorf(lifecycle.Unavailable,
		"the BMC at %s did not %s: check its address, its network, and whether Redfish is enabled: %w",
		s.addr, what, err)
}

// statusError returns the error for a response with an error status.
func (s *session) statusError(what string, a response, command bool) error {
	kind := a.errorKind(command)
	how := "refuses to"
	if kind == lifecycle.Unknown {
		how = "does not say whether it did"
	}
	status := fmt.Sprintf("%d %s", a.status, http.StatusText(a.status))
	return s.errorf(kind, "the BMC at %s %s %s: %s%s%s", s.addr, how, what, status, s.redactedErrorText(a),
		adviceForErrorKind(kind))
}

func adviceForErrorKind(kind lifecycle.Kind) string {
	switch kind {
	case lifecycle.Unknown:
		return "; check the machine before retrying"
	case lifecycle.Denied:
		return "; give the user the role Operator or Administrator"
	case lifecycle.Unavailable:
		return "; try again later, or restart the BMC"
	}
	return ""
}

// errorKind returns the error kind of a status, for a read or for a command. Some statuses leave
// open whether a command was executed.
func (r response) errorKind(command bool) lifecycle.Kind {
	if kind := r.temporaryRefusalKind(); kind != "" {
		return kind
	}
	switch r.status {
	case http.StatusUnauthorized:
		return lifecycle.Unauthenticated
	case http.StatusForbidden:
		return lifecycle.Denied
	case http.StatusNotFound, http.StatusGone:
		return lifecycle.NotFound
	case http.StatusConflict:
		return lifecycle.Precondition // "the current state of the resource": iDRAC 10 for a minute after a power-off
	case http.StatusPreconditionFailed, http.StatusLocked, http.StatusPreconditionRequired:
		return lifecycle.Conflict
	case http.StatusTooManyRequests, http.StatusRequestTimeout:
		return lifecycle.Unavailable
	case http.StatusNotImplemented:
		return lifecycle.Invalid
	case http.StatusServiceUnavailable:
		if command && r.header.Get("Retry-After") == "" {
			return lifecycle.Unknown // the backend of the BMC's web server may have executed the command
		}
		return lifecycle.Unavailable
	}
	switch {
	case r.status >= 500 && command:
		return lifecycle.Unknown
	case r.status >= 500:
		return lifecycle.Unavailable
	}
	return lifecycle.Invalid
}

// errorMessage is an entry of a Redfish error (DSP0266, Error responses).
type errorMessage struct{ id, text string }

// shortID returns the ID without its registry and version.
func (m errorMessage) shortID() string { return m.id[strings.LastIndex(m.id, ".")+1:] }

// errorMessages returns the messages in a BMC's error response.
func (r response) errorMessages() (all []errorMessage) {
	o, err := parseStrictJSONObject(r.body)
	if err != nil {
		return nil
	}
	list := o.getObject("error").getObjects("@Message.ExtendedInfo")
	if len(list) == 0 {
		list = append(o.getObjects("@Message.ExtendedInfo"), o.getObjects("Messages")...) // older firmware
	}
	for _, m := range list {
		// iLO 4: ID
		all = append(all, errorMessage{
			cmp.Or(m.getString("MessageId"), m.getString("MessageID")), m.getString("Message"),
		})
	}
	if e := o.getObject("error"); len(all) == 0 && (e.getString("code") != "" || e.getString("message") != "") {
		all = append(all, errorMessage{e.getString("code"), e.getString("message")})
	}
	return all
}

// hasMessageID reports whether one of the messages has one of these IDs, in any registry.
func (r response) hasMessageID(ids ...string) bool {
	for _, m := range r.errorMessages() {
		if slices.Contains(ids, m.shortID()) {
			return true
		}
	}
	return false
}

// isSessionLimitReached reports whether the BMC has no free session.
func (r response) isSessionLimitReached() bool {
	return r.hasMessageID("SessionLimitExceeded", "CreateLimitReachedForResource")
}

// redactedErrorText returns the BMC's own error text, without secrets.
func (s *session) redactedErrorText(a response) string {
	var words []string
	for _, m := range a.errorMessages() {
		if trimmed := strings.TrimSpace(m.text); trimmed != "" {
			words = append(words, trimmed)
		} else if m.id != "" {
			words = append(words, m.id)
		}
	}
	text := strings.Join(words, " ")
	basic := base64.StdEncoding.EncodeToString([]byte(s.cred.Username + ":" + s.cred.Password.Reveal()))
	for _, secret := range []string{basic, s.cred.Password.Reveal(), s.token, a.header.Get("X-Auth-Token")} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, s.cred.Password.String())
		}
	}
	if text = sanitizeLine(text); text != "" {
		return fmt.Sprintf(" (%s)", text)
	}
	return ""
}
