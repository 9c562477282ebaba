package bootsrv

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

const (
	maxPasswordBody = 4 << 10          // bytes
	passwordTimeout = 10 * time.Second // to read the body, and to check it
)

// handlePassword responds to POST /install/password, which checks the administrators' password.
// Anybody can send this request, so the rate of guesses is limited before the check.
func (s *Server) handlePassword(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Password == nil {
		return nil, notConfiguredError("password checks")
	}
	if new(http.CrossOriginProtection).Check(r.Request) != nil {
		return nil, lifecycle.Denied.Errorf("cross-origin requests are not allowed: use curl or the installer")
	}

	guess, err := readPasswordFromBody(r)
	if err != nil {
		return nil, err
	}
	if wait := s.guesses.ReserveGuess(r.from, s.cfg.Limits.PasswordBurst, s.cfg.Limits.PasswordsPerMinute); wait > 0 {
		return nil, retryAfterError(http.StatusTooManyRequests, wait,
			"too many passwords were tried: wait and try again")
	}

	ctx, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	isCorrect, err := s.cfg.Password(ctx, guess)
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("the password cannot be checked: %w", err)
	}
	if !isCorrect {
		return nil, lifecycle.Unauthenticated.Errorf("wrong password")
	}
	return &reply{contentType: "application/json", body: newCachedBody([]byte("{\"success\":true}\n"))}, nil
}

// readPasswordFromBody reads {"admin_pass":"…"}; other keys are ignored. The errors never quote the
// body.
func readPasswordFromBody(r *request) (lifecycle.Secret, error) {
	var none lifecycle.Secret
	data, err := io.ReadAll(io.LimitReader(r.Body, maxPasswordBody+1))
	if err != nil {
		return none, lifecycle.Invalid.Errorf("the request body is incomplete: send it again")
	}
	if len(data) > maxPasswordBody {
		return none, &httpError{
			status: http.StatusRequestEntityTooLarge, header: "Connection", value: "close",
			reason: "the body has more than 4096 bytes",
		}
	}

	if guess, ok := parsePasswordJSON(data); ok {
		return guess, nil
	}
	return none, lifecycle.Invalid.Errorf(
		`the body must be the JSON object {"admin_pass":"..."} with a non-empty string`)
}

// parsePasswordJSON requires exactly one key admin_pass. [json.Unmarshal] would also accept
// ADMIN_PASS, and the last of several keys.
func parsePasswordJSON(data []byte) (guess lifecycle.Secret, ok bool) {
	if !utf8.Valid(data) {
		return guess, false
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	if start, err := dec.Token(); err != nil || start != json.Delim('{') {
		return guess, false
	}

	var text *string
	for dec.More() {
		key, err := dec.Token()
		var value json.RawMessage
		if err != nil || dec.Decode(&value) != nil {
			return guess, false
		}
		if key != "admin_pass" {
			continue
		}
		if isDuplicate := text != nil; isDuplicate || json.Unmarshal(value, &text) != nil {
			return guess, false
		}
	}

	// Read the closing brace, which must end the input.
	if _, err := dec.Token(); err != nil || text == nil {
		return guess, false
	}
	_, err := dec.Token()
	return lifecycle.NewSecret(*text), err == io.EOF && *text != ""
}
