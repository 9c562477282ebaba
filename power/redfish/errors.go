package redfish

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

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
func (s *session) statusError(what string, reply response, kind lifecycle.Kind) error {
	how := "refuses to"
	if kind == lifecycle.Unknown {
		how = "does not say whether it did"
	}
	status := fmt.Sprintf("%d %s", reply.status, http.StatusText(reply.status))
	return s.errorf(kind, "the BMC at %s %s %s: %s%s%s", s.addr, how, what, status, s.redactedErrorText(reply),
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

// readErrorKind returns the error kind of the response to a read, which is safe to repeat.
func (r response) readErrorKind() lifecycle.Kind {
	if kind := r.commandErrorKind(); kind != lifecycle.Unknown {
		return kind
	}
	return lifecycle.Unavailable
}

// commandErrorKind returns the error kind of the response to a command. Some statuses leave open
// whether the command was executed.
func (r response) commandErrorKind() lifecycle.Kind {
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
		if r.header.Get("Retry-After") == "" {
			return lifecycle.Unknown // the backend of the BMC's web server may have executed the command
		}
		return lifecycle.Unavailable
	}

	if r.status >= 500 {
		return lifecycle.Unknown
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
		id := cmp.Or(m.getString("MessageId"), m.getString("MessageID")) // the latter on iLO 4
		all = append(all, errorMessage{id: id, text: m.getString("Message")})
	}

	e := o.getObject("error")
	summary := errorMessage{id: e.getString("code"), text: e.getString("message")}
	if len(all) == 0 && summary != (errorMessage{}) {
		all = append(all, summary)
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
func (s *session) redactedErrorText(reply response) string {
	var messages []string
	for _, m := range reply.errorMessages() {
		if trimmed := strings.TrimSpace(m.text); trimmed != "" {
			messages = append(messages, trimmed)
		} else if m.id != "" {
			messages = append(messages, m.id)
		}
	}

	text := strings.Join(messages, " ")
	basic := base64.StdEncoding.EncodeToString([]byte(s.cred.Username + ":" + s.cred.Password.Reveal()))
	for _, secret := range []string{basic, s.cred.Password.Reveal(), s.token, reply.header.Get("X-Auth-Token")} {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, s.cred.Password.String())
		}
	}

	if text = sanitizeLine(text); text != "" {
		return fmt.Sprintf(" (%s)", text)
	}
	return ""
}
