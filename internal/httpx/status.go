package httpx

import (
	"cmp"
	"encoding/json"
	"fmt"
	"mime"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// StatusError is the cause of an error that the service, or a gateway in front of it, responded
// with.
type StatusError struct {
	Request string // method and URL, without query and user information
	Status  int
	Detail  string // the service's message: RFC 9457 detail or title, or a short text; secrets are redacted
	Problem bool   // the response was application/problem+json, so it came from the service and not from a gateway
}

// Error formats the request, the status and the service's message.
func (e *StatusError) Error() string {
	s := fmt.Sprintf("%s: %d %s", e.Request, e.Status, http.StatusText(e.Status))
	if e.Detail != "" {
		s += ": " + e.Detail
	}
	return s
}

// KindOfStatus returns the error kind for an HTTP status, as listed at [Client.Do], without regard
// to the method.
func KindOfStatus(status int) lifecycle.Kind {
	switch status {
	case http.StatusUnauthorized:
		return lifecycle.Unauthenticated
	case http.StatusForbidden:
		return lifecycle.Denied
	case http.StatusNotFound, http.StatusGone:
		return lifecycle.NotFound
	case http.StatusConflict, http.StatusPreconditionFailed, http.StatusLocked:
		return lifecycle.Conflict
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return lifecycle.Unavailable
	}

	switch {
	case status >= 500:
		return lifecycle.Unavailable
	case status >= 300:
		return lifecycle.Invalid
	}
	return lifecycle.Internal
}

// statusError converts an unsuccessful response to an error.
func (c *Client) statusError(r Request, resp Response, token lifecycle.Secret) error {
	se := &StatusError{Request: c.describeRequest(r), Status: resp.Status}
	se.Detail, se.Problem = parseErrorDetail(resp)
	secrets := append([]lifecycle.Secret{token}, r.Secrets...)
	if pw, ok := c.base.User.Password(); ok {
		secrets = append(secrets, lifecycle.NewSecret(pw))
	}
	se.Detail = redactAndShorten(se.Detail, secrets)

	kind := KindOfStatus(resp.Status)
	if !r.isSafeToRepeat() && isGatewayStatus(resp.Status) && !se.Problem {
		kind = lifecycle.Unknown // a gateway responded, so the service may have executed the request
	}
	return kind.Errorf("%w: %s", se, c.adviceForStatus(kind, resp.Status))
}

func isGatewayStatus(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable ||
		status == http.StatusGatewayTimeout
}

func (c *Client) adviceForStatus(kind lifecycle.Kind, status int) string {
	switch {
	case status >= 300 && status < 400:
		return "the redirect is not followed; configure the URL of the service itself"
	case kind == lifecycle.Unauthenticated:
		return "check the client and its secret"
	case kind == lifecycle.Denied:
		return "request the permission, or use another client"
	case kind == lifecycle.Unknown:
		return "check whether the request took effect before sending it again"
	case kind == lifecycle.Unavailable:
		return "check the log of " + c.cfg.Service + " and try again"
	case kind == lifecycle.NotFound:
		return "check the name, and that the URL leads to " + c.cfg.Service
	}
	return "correct the request"
}

// parseErrorDetail extracts the service's error message: RFC 9457, OAuth 2.0 (RFC 6749 section
// 5.2), or a short text.
func parseErrorDetail(resp Response) (detail string, problem bool) {
	media, _, _ := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	switch media {
	case "application/problem+json", "application/json":
		var p struct {
			Title       string `json:"title"`
			Detail      string `json:"detail"`
			Error       any    `json:"error"`
			Description string `json:"error_description"`
		}
		if json.Unmarshal(resp.Body, &p) != nil {
			return "", false
		}

		detail = cmp.Or(p.Detail, p.Title)
		if s, ok := p.Error.(string); ok && detail == "" {
			detail = strings.TrimSuffix(s+": "+p.Description, ": ")
		}
		return detail, media == "application/problem+json"
	case "text/plain":
		return string(resp.Body), false
	}
	return "", false
}

// redactAndShorten turns s into one short printable line. Secrets are redacted first, so that
// truncation leaves no part of one.
func redactAndShorten(s string, secrets []lifecycle.Secret) string {
	for _, secret := range secrets {
		s = secret.Redact(s)
	}
	return printable.SanitizeLine(s, 300)
}
