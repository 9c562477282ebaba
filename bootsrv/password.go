package bootsrv

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/time/rate"

	"github.com/ncnkit/lifecycle"
)

const (
	maxPasswordBody = 4 << 10          // bytes
	passwordTimeout = 10 * time.Second // to read the body, and to check it
)

// handlePassword answers POST /install/password, which checks the administrators' password. Anybody can send this request, so the
// rate of guesses is limited before the check.
func (s *Server) handlePassword(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Password == nil {
		return nil, notConfiguredError("password checks")
	}
	if new(http.CrossOriginProtection).Check(r.Request) != nil {
		return nil, lifecycle.Errorf(lifecycle.Denied, "", "", "cross-origin requests are not allowed: use curl or the installer")
	}
	guess, err := readPassword(r)
	if err != nil {
		return nil, err
	}
	if wait := s.guesses.reserveGuess(r.from, s.cfg.Limits.PasswordRate, s.cfg.Limits.PasswordAll); wait > 0 {
		return nil, retryAfterError(http.StatusTooManyRequests, wait, "too many passwords were tried: wait and try again")
	}
	ctx, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	right, err := s.cfg.Password(ctx, guess)
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Unavailable, "", "", "the password cannot be checked: %w", err)
	}
	if !right {
		return nil, lifecycle.Errorf(lifecycle.Unauthenticated, "", "", "wrong password")
	}
	return &reply{contentType: "application/json", body: newCachedBody([]byte("{\"success\":true}\n"))}, nil
}

// readPassword reads {"admin_pass":"…"}; other keys are ignored. The errors never quote the body.
func readPassword(r *request) (lifecycle.Secret, error) {
	var none lifecycle.Secret
	data, err := io.ReadAll(io.LimitReader(r.Body, maxPasswordBody+1))
	if err != nil {
		return none, lifecycle.Errorf(lifecycle.Invalid, "", "", "the request body is incomplete: send it again")
	}
	if len(data) > maxPasswordBody {
		return none, &httpError{status: http.StatusRequestEntityTooLarge, header: "Connection", value: "close", reason: "the body has more than 4096 bytes"}
	}
	if guess, ok := parsePassword(data); ok {
		return guess, nil
	}
	return none, lifecycle.Errorf(lifecycle.Invalid, "", "", `the body must be the JSON object {"admin_pass":"..."} with a non-empty string`)
}

// parsePassword requires exactly one key admin_pass. [json.Unmarshal] would also accept ADMIN_PASS, and the last of several keys.
func parsePassword(data []byte) (guess lifecycle.Secret, ok bool) {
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
		if key == "admin_pass" && (text != nil || json.Unmarshal(value, &text) != nil) {
			return guess, false
		}
	}
	if _, err := dec.Token(); err != nil || text == nil {
		return guess, false
	}
	_, err := dec.Token()
	return lifecycle.NewSecret(*text), err == io.EOF && *text != ""
}

// guessLimiter limits the rate of tried passwords, per client and in all. The zero value is ready to use, and safe for concurrent
// use. The memory is limited, because the total rate is limited, and a client is removed when its bucket is full again.
type guessLimiter struct {
	mu   sync.Mutex
	all  *rate.Limiter
	from map[netip.Addr]*rate.Limiter
}

// guessesPerMinute is the number of guesses per minute that a client gets after its first ones. The number is low, so that a few
// clients cannot use up the guesses of all, and lock out the administrators.
const guessesPerMinute = 1

// reserveGuess counts a guess and returns 0, or returns how long the client must wait.
func (g *guessLimiter) reserveGuess(from netip.Addr, inARow, perAll int) time.Duration {
	from = clientNetwork(from)
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if g.from == nil {
		g.from, g.all = map[netip.Addr]*rate.Limiter{}, rate.NewLimiter(rate.Limit(perAll)/60, perAll)
	}
	own := cmp.Or(g.from[from], rate.NewLimiter(guessesPerMinute/60.0, inARow))
	forClient, forAll := own.ReserveN(now, 1), g.all.ReserveN(now, 1)
	if wait := max(forClient.DelayFrom(now), forAll.DelayFrom(now)); wait > 0 {
		forClient.CancelAt(now) // not counted, because the password was not checked
		forAll.CancelAt(now)
		return wait
	}
	maps.DeleteFunc(g.from, func(_ netip.Addr, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(inARow) })
	g.from[from] = own
	return 0
}
