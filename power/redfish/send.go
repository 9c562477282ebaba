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
)

const (
	tries       = 3 // of a question
	firstPause  = 100 * time.Millisecond
	longestWait = 2 * time.Second // limit for a BMC's Retry-After
)

var errTooLarge = errors.New("the answer is larger than Config.MaxBody")

// request is one request to a BMC.
type request struct {
	method  string
	path    string
	ifMatch string
	open    bool // without authentication
	body    any  // as JSON; nil for none
}

// answer is what a BMC sent back, whatever its status.
type answer struct {
	status int
	header http.Header
	body   []byte
}

// lost is the error of a request without an answer.
type lost struct {
	err  error
	sent bool
	old  bool // the request used an existing connection
}

func (e *lost) Error() string { return e.err.Error() }
func (e *lost) Unwrap() error { return e.err }

// lostOf returns err as a *lost, or nil. lostOf does not unwrap: a failed login, for example, wraps another request's *lost.
func lostOf(err error) *lost {
	l, _ := err.(*lost) //nolint:errorlint // not one further down
	return l
}

// send sends one request once. An error is a *lost.
func (t *talk) send(ctx context.Context, r request) (answer, error) {
	var connected, old atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) {
		connected.Store(true)
		old.Store(i.Reused)
	}}
	req, err := t.build(httptrace.WithClientTrace(ctx, trace), r)
	if err != nil {
		return answer{}, &lost{err: err}
	}
	resp, err := t.client.Do(req)
	if err != nil {
		for ue := (*url.Error)(nil); errors.As(err, &ue); {
			err = ue.Err // without the URL, which is said anyway
		}
		// A custom RoundTripper may not call the trace hooks: then assume that the request was sent.
		return answer{}, &lost{err: err, sent: connected.Load() || t.transport == nil, old: old.Load()}
	}
	defer resp.Body.Close()
	a := answer{status: resp.StatusCode, header: resp.Header}
	a.body, err = io.ReadAll(io.LimitReader(resp.Body, t.cfg.MaxBody+1))
	if err == nil && int64(len(a.body)) > t.cfg.MaxBody {
		err = errTooLarge
	}
	if err != nil && r.method == http.MethodGet {
		return answer{}, &lost{err: err, sent: true}
	}
	return a, nil // the status is the answer to a command, even without a body
}

func (t *talk) build(ctx context.Context, r request) (*http.Request, error) {
	var body io.Reader
	if r.body != nil {
		data, err := json.Marshal(r.body)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(data)
	}
	req, err := http.NewRequestWithContext(ctx, r.method, "https://"+t.addr+r.path, body)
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
	case r.open:
	case t.token != "":
		req.Header.Set("X-Auth-Token", t.token)
	default:
		req.SetBasicAuth(t.cred.Username, t.cred.Password.Reveal())
	}
	return req, nil
}

// read reads a resource, and retries when the BMC is busy.
func (t *talk) read(ctx context.Context, path string) (object, answer, error) {
	return t.get(ctx, request{method: http.MethodGet, path: path}, t.authorized)
}

func (t *talk) get(ctx context.Context, r request, send func(context.Context, request) (answer, error)) (o object, a answer, err error) {
	pause := firstPause
	for n := range tries {
		a, err = send(ctx, r)
		if n+1 == tries || !again(a, err) || !rest(ctx, max(pause, a.retryAfter())) {
			break
		}
		pause *= 2
	}
	switch {
	case err != nil:
		return nil, a, t.unanswered(ctx, "tell "+r.path, err)
	case a.status < 200 || a.status > 299:
		return nil, a, t.refused("tell "+r.path, a, false)
	}
	if media, _, err := mime.ParseMediaType(a.header.Get("Content-Type")); err == nil && media != "application/json" {
		return nil, a, t.errorf(lifecycle.Invalid, "the BMC at %s answers for %s with %s instead of JSON: check that this is its address", t.addr, r.path, line(media))
	}
	if o, err = parse(a.body); err != nil {
		return nil, a, t.errorf(lifecycle.Invalid, "the BMC at %s, asked for %s: %w: check that this is its address, or upgrade its firmware", t.addr, r.path, err)
	}
	return o, a, nil
}

// again reports whether to retry a read.
func again(a answer, err error) bool {
	if lostOf(err) != nil {
		return !untrusted(err) && !errors.Is(err, errTooLarge)
	}
	return err == nil && (a.status >= 500 && a.status != http.StatusNotImplemented ||
		a.status == http.StatusTooManyRequests || a.status == http.StatusRequestTimeout)
}

// retryAfter returns the pause that the BMC asks for, up to longestWait.
func (a answer) retryAfter() time.Duration {
	s, err := strconv.Atoi(a.header.Get("Retry-After"))
	if err != nil || s < 0 {
		return 0
	}
	return time.Duration(min(s, int(longestWait/time.Second))) * time.Second
}

// rest waits for d, and reports whether ctx is still valid.
func rest(ctx context.Context, d time.Duration) bool {
	if end, ok := ctx.Deadline(); ok && time.Until(end) <= d {
		return false
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// write sends a command, once. A refusal has the answer beside the error.
func (t *talk) write(ctx context.Context, what string, r request) (answer, error) {
	a, err := t.authorized(ctx, r)
	l := lostOf(err)
	switch {
	case l != nil && l.sent:
		return a, t.errorf(lifecycle.Unknown, "%s was sent to the BMC at %s and not answered; look before you send it again: %w", what, t.addr, l.err)
	case err != nil:
		return a, t.unanswered(ctx, "take "+what, err)
	case a.status >= 200 && a.status <= 299:
		return a, nil
	}
	return a, t.refused("take "+what, a, true)
}

// untrusted reports whether the BMC's certificate was refused.
func untrusted(err error) bool {
	var chain *tls.CertificateVerificationError
	return errors.As(err, &chain) || errors.Is(err, errPin)
}

// unanswered returns the error for a read without an answer, or for a request that was not sent.
func (t *talk) unanswered(ctx context.Context, what string, err error) error {
	var e *lifecycle.Error
	switch {
	case errors.As(err, &e):
		return err
	case untrusted(err):
		return t.errorf(lifecycle.Denied, "the BMC at %s could not prove who it is, nothing was sent: set Config.Roots, or its fingerprint in Config.Pins after you have compared it: %w", t.addr, err)
	case errors.Is(err, errTooLarge):
		return t.errorf(lifecycle.Invalid, "the BMC at %s was asked to %s: %w: check that this is its address", t.addr, what, err)
	case ctx.Err() != nil:
		return t.errorf(lifecycle.Unavailable, "the BMC at %s did not %s in time: check its network, and whether Redfish is enabled: %w", t.addr, what, err)
	}
	return t.errorf(lifecycle.Unavailable, "the BMC at %s did not %s: check its address, its network, and whether Redfish is enabled: %w", t.addr, what, err)
}

// refused returns the error for an answer with an error status.
func (t *talk) refused(what string, a answer, command bool) error {
	kind := a.kind(command)
	how := "refuses to"
	if kind == lifecycle.Unknown {
		how = "does not say whether it did"
	}
	status := fmt.Sprintf("%d %s", a.status, http.StatusText(a.status))
	return t.errorf(kind, "the BMC at %s %s %s: %s%s%s", t.addr, how, what, status, t.says(a), advice(kind))
}

func advice(kind lifecycle.Kind) string {
	switch kind {
	case lifecycle.Unknown:
		return "; look before you send it again"
	case lifecycle.Denied:
		return "; give the user the role Operator or Administrator"
	case lifecycle.Unavailable:
		return "; try again later, or restart the BMC"
	}
	return ""
}

// kind returns the error kind of a status, for a read or for a command. Some statuses leave open whether a command was executed.
func (a answer) kind(command bool) lifecycle.Kind {
	if kind := a.notNow(); kind != "" {
		return kind
	}
	switch a.status {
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
		if command && a.header.Get("Retry-After") == "" && len(a.messages()) == 0 {
			return lifecycle.Unknown // from the BMC's web server, whose backend may have executed the command
		}
		return lifecycle.Unavailable
	}
	switch {
	case a.status >= 500 && command:
		return lifecycle.Unknown
	case a.status >= 500:
		return lifecycle.Unavailable
	}
	return lifecycle.Invalid
}

// message is an entry of a Redfish error (DSP0266, Error responses).
type message struct{ id, text string }

// key returns the ID without its registry and version.
func (m message) key() string { return m.id[strings.LastIndex(m.id, ".")+1:] }

// messages returns what a BMC says in an error.
func (a answer) messages() (all []message) {
	o, err := parse(a.body)
	if err != nil {
		return nil
	}
	list := o.object("error").objects("@Message.ExtendedInfo")
	if len(list) == 0 {
		list = append(o.objects("@Message.ExtendedInfo"), o.objects("Messages")...) // older firmware
	}
	for _, m := range list {
		all = append(all, message{cmp.Or(m.text("MessageId"), m.text("MessageID")), m.text("Message")}) // iLO 4: ID
	}
	if e := o.object("error"); len(all) == 0 && (e.text("code") != "" || e.text("message") != "") {
		all = append(all, message{e.text("code"), e.text("message")})
	}
	return all
}

// has reports whether one of the messages has one of these IDs, in any registry.
func (a answer) has(ids ...string) bool {
	for _, m := range a.messages() {
		if slices.Contains(ids, m.key()) {
			return true
		}
	}
	return false
}

// full reports whether the BMC has no free session.
func (a answer) full() bool { return a.has("SessionLimitExceeded", "CreateLimitReachedForResource") }

// says returns the BMC's own error text, without secrets.
func (t *talk) says(a answer) string {
	var words []string
	for _, m := range a.messages() {
		if s := strings.TrimSpace(m.text); s != "" {
			words = append(words, s)
		} else if m.id != "" {
			words = append(words, m.id)
		}
	}
	text := strings.Join(words, " ")
	basic := base64.StdEncoding.EncodeToString([]byte(t.cred.Username + ":" + t.cred.Password.Reveal()))
	for _, secret := range []string{basic, t.cred.Password.Reveal(), t.token, a.header.Get("X-Auth-Token")} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, t.cred.Password.String())
		}
	}
	if text = line(text); text != "" {
		return fmt.Sprintf(" (%s)", text)
	}
	return ""
}
