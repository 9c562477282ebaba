package bootsrv

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/safejson"
)

const maxReasonBytes = 512 // bytes of a reason, for the client and the audit

// httpError is an error with its own status and header.
type httpError struct {
	status        int
	header, value string
	reason        string
}

// Error returns the reason that the client gets.
func (e *httpError) Error() string { return e.reason }

// retryAfterError returns an error that asks the client to retry after a time. Use the status 503
// for all endpoints of booting nodes, because Ignition gives up at any 4xx. Other endpoints may use
// 429.
func retryAfterError(status int, after time.Duration, reason string) error {
	seconds := ceilSeconds(after)
	return &httpError{status: status, header: "Retry-After", value: strconv.FormatInt(seconds, 10), reason: reason}
}

// asUnavailableUnlessNotFound changes the kind of err to Unavailable (503), so that a booting node
// retries. Otherwise, a broken template would be a client error, and end the boot. NotFound and
// Canceled stay.
func asUnavailableUnlessNotFound(err error) error {
	if k := lifecycle.KindOf(err); k == lifecycle.NotFound || k == lifecycle.Canceled || k == "" {
		return err
	}
	return lifecycle.Unavailable.Errorf("%w", err)
}

// httpStatusOf returns the status for err, as described at [handler].
func httpStatusOf(err error) int {
	var known *httpError
	if errors.As(err, &known) {
		return known.status
	}

	switch lifecycle.KindOf(err) {
	case lifecycle.NotFound:
		return http.StatusNotFound
	case lifecycle.Denied:
		return http.StatusForbidden
	case lifecycle.Unauthenticated:
		return http.StatusUnauthorized
	case lifecycle.Invalid:
		return http.StatusBadRequest
	}
	return http.StatusServiceUnavailable
}

// writeError responds with err. For a client error or an overload, the response has the reason. For
// other server errors, the response has only a number under which the log has the reason, because
// the endpoints are public and errors can name files and hosts.
func (s *Server) writeError(w http.ResponseWriter, r *request, status int, err error) (bytes int64) {
	var known *httpError
	var reason string
	switch {
	case errors.As(err, &known):
		reason = known.reason
	case status < http.StatusInternalServerError:
		reason = errorCauseText(err)
	default:
		id := newRequestID()
		reason = "this cannot be served now (request " + id + " in the server's log): retry later"
		if !isClientGone(r.Request) {
			s.log.Error("boot request failed", "request", id, "endpoint", string(r.endpoint), "name", r.name,
				"client", r.from, "error", err)
		}
	}
	media, text := formatErrorBody(r.endpoint, sanitizeLine(reason))

	deadline := s.newDeadlineSetter(w)
	deadline.extendTimeout()
	defer deadline.flushAndClear()

	h := w.Header()
	h.Set("Content-Type", media)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Length", strconv.Itoa(len(text)))
	switch {
	case known != nil && known.header != "":
		h.Set(known.header, known.value)
	case status == http.StatusServiceUnavailable:
		h.Set("Retry-After", strconv.FormatInt(ceilSeconds(retryAfter), 10))
	}

	w.WriteHeader(status)
	if r.Method == http.MethodHead {
		return 0
	}
	n, _ := w.Write([]byte(text))
	return int64(n)
}

// errorCauseText returns an error's text without the host.
func errorCauseText(err error) string {
	var e *lifecycle.Error
	if errors.As(err, &e) && e.Err != nil {
		return e.Err.Error()
	}
	return err.Error()
}

// sanitizeLine returns text as one line without control characters.
func sanitizeLine(text string) string { return printable.SanitizeLine(text, maxReasonBytes) }

// formatErrorBody formats a reason in the syntax of the endpoint's files, because many clients run
// or parse the response without checking the status.
func formatErrorBody(endpoint Endpoint, reason string) (media, text string) {
	switch endpoint {
	case Kickstart, ZTP, Boot:
		return textContentType, "# " + reason + "\n"
	case InstallHead, Installer:
		quoted := "'" + strings.ReplaceAll(reason, "'", `'\''`) + "'"
		return scriptContentType, fmt.Sprintf("#!/bin/sh\nprintf '%%s\\n' %s >&2\nexit 1\n", quoted)
	case Password, Repo:
		data, _ := json.Marshal(struct { // cannot fail: a bool and a string
			Success bool   `json:"success"`
			Message string `json:"message"`
		}{false, reason})
		return "application/json", string(safejson.Escape(data)) + "\n"
	}
	return textContentType, reason + "\n"
}

// ceilSeconds returns d in seconds, rounded up, and at least 1.
func ceilSeconds(d time.Duration) int64 { return max(1, int64((d+time.Second-1)/time.Second)) }
