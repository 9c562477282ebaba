package bootsrv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func isOpenSesame(_ context.Context, password lifecycle.Secret) (bool, error) {
	return password.Reveal() == "open sesame", nil
}

const rightGuess = `{"admin_pass":"open sesame"}`

func TestPassword(t *testing.T) {
	const target = "http://head/install/password"
	tests := map[string]struct {
		body   string
		status int
	}{
		"right password":         {rightGuess, 200},
		"spaces and escapes":     {" {\n\"admin_pass\" : \"open\\u0020sesame\" }\n", 200},
		"right, with other keys": {`{"user":"root","admin_pass":"open sesame","more":{"admin_pass":[1]}}`, 200},
		"wrong password":         {`{"admin_pass":"hunter2"}`, 401},
		"wrong, with other keys": {`{"user":"root","admin_pass":"hunter2"}`, 401},
		"empty password":         {`{"admin_pass":""}`, 400},
		"key in upper case":      {`{"ADMIN_PASS":"open sesame"}`, 400},
		"missing key":            {`{"user":"root"}`, 400},
		"duplicate key":          {`{"admin_pass":"hunter2","admin_pass":"open sesame"}`, 400},
		"value is an array":      {`{"admin_pass":["open sesame"]}`, 400},
		"value is null":          {`{"admin_pass":null}`, 400},
		"body is an array":       {`["admin_pass","open sesame"]`, 400},
		"two objects":            {rightGuess + rightGuess, 400},
		"extra brace":            {rightGuess + "}", 400},
		"missing brace":          {`{"admin_pass":"open sesame"`, 400},
		"invalid UTF-8":          {"{\"admin_pass\":\"\xff\"}", 400},
		"empty body":             {"", 400},
		"form data":              {"admin_pass=hunter2", 400},
		"above the size limit":   {`{"admin_pass":"` + strings.Repeat("hunter2", 600) + `"}`, 413},
		"at the size limit":      {`{"admin_pass":"` + strings.Repeat("x", 4096-len(`{"admin_pass":""}`)) + `"}`, 401},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})

			w := sendRequest(t, s, "POST", target, tt.body)

			require.Equal(t, tt.status, w.Code, w.Body)
			require.Equal(t, "application/json", w.Header().Get("Content-Type"))
			require.NotContains(t, w.Body.String(), "hunter2")
			wantBody := `"success":false`
			if tt.status == 200 {
				wantBody = `{"success":true}` + "\n"
			}
			require.Contains(t, w.Body.String(), wantBody)
		})
	}

	t.Run("not configured", func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{})
		require.Equal(t, 404, sendRequest(t, s, "POST", target, rightGuess).Code)
	})

	t.Run("wrong method", func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})
		require.Equal(t, 405, sendRequest(t, s, "GET", target, "").Code)
	})
}

// A failing check accepts no password, and the password is not leaked.
func TestPasswordFails(t *testing.T) {
	var log bytes.Buffer
	var records []bootsrv.FetchRecord
	s := bootsrv.New(bootsrv.Config{
		Log:      slog.New(slog.NewTextHandler(&log, nil)),
		Audit:    func(f bootsrv.FetchRecord) { records = append(records, f) },
		Password: func(_ context.Context, p lifecycle.Secret) (bool, error) { return true, fmt.Errorf("no: %v", p) },
	})

	w := sendRequest(t, s, "POST", "http://head/install/password", rightGuess)

	require.Equal(t, 503, w.Code)
	require.NoError(t, s.Close(t.Context()))
	require.NotContains(t, fmt.Sprintf("%s %s %+v", w.Body, log.String(), records), "sesame")
	require.Len(t, records, 1)
}

// A page from another origin cannot make a browser guess passwords.
func TestPasswordForeignPage(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})
	r := httptest.NewRequestWithContext(t.Context(), "POST", "http://head/install/password",
		strings.NewReader(rightGuess))
	r.RemoteAddr = "10.0.0.7:1"
	r.Header.Set("Sec-Fetch-Site", "cross-site")
	w := httptest.NewRecorder()

	s.ServeHTTP(w, r)

	require.Equal(t, http.StatusForbidden, w.Code)
}

func TestPasswordBodyBreaks(t *testing.T) {
	s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})
	r := httptest.NewRequestWithContext(t.Context(), "POST", "http://head/install/password", brokenReader{})
	r.RemoteAddr = "10.0.0.7:1"
	w := httptest.NewRecorder()

	s.ServeHTTP(w, r)

	require.Equal(t, 400, w.Code)
}

type brokenReader struct{}

func (brokenReader) Read([]byte) (int, error) { return 0, errors.New("hunter2") }

func TestPasswordRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checks := 0
		s := newTestServer(t, bootsrv.Config{Password: func(ctx context.Context, p lifecycle.Secret) (bool, error) {
			checks++
			return isOpenSesame(ctx, p)
		}})
		guess := func(from string) *httptest.ResponseRecorder {
			return sendRequestFrom(t, s, from, "POST", "http://head/install/password", `{"admin_pass":"wrong"}`)
		}

		for range 5 {
			require.Equal(t, 401, guess("10.0.0.1").Code)
		}
		for range 100 {
			w := guess("10.0.0.1")
			require.Equal(t, 429, w.Code)
			require.Equal(t, "60", w.Header().Get("Retry-After"))
		}
		require.Equal(t, 429, sendRequestFrom(t, s, "10.0.0.1", "POST", "http://head/install/password",
			rightGuess).Code, "even the right password is refused")
		require.Equal(t, 5, checks)
		require.Equal(t, 401, guess("10.0.0.2").Code, "other clients are not affected")

		time.Sleep(time.Minute) // the client earns one more attempt
		require.Equal(t, 401, guess("10.0.0.1").Code)
		require.Equal(t, 429, guess("10.0.0.1").Code)

		for i := range 5 { // an IPv6 /64 counts as one client
			require.Equal(t, 401, guess(fmt.Sprintf("[fd00::%x]", i+1)).Code)
		}
		require.Equal(t, 429, guess("[fd00::99]").Code)
		require.Equal(t, 401, guess("[fd00:0:0:1::99]").Code)
	})
}

// A few clients that guess as fast as they can do not lock administrators out.
func TestPasswordLockout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})
		guess := func(from, body string) int {
			return sendRequestFrom(t, s, from, "POST", "http://head/install/password", body).Code
		}
		attackForOneSecond := func() {
			time.Sleep(time.Second)
			for i := range 20 {
				guess(fmt.Sprintf("10.0.0.%d", i+1), `{"admin_pass":"wrong"}`)
			}
		}

		for range 6 {
			began := time.Now()
			attackForOneSecond()
			for guess("10.1.0.1", rightGuess) != 200 {
				require.Less(t, time.Since(began), time.Minute, "the administrator is locked out")
				attackForOneSecond()
			}
			for range 600 {
				attackForOneSecond()
			}
		}
	})
}

// The total rate of guesses and its memory are limited for any number of addresses.
func TestPasswordGlobalRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{
			Password: isOpenSesame, Limits: bootsrv.Limits{PasswordBurst: 2, PasswordsPerMinute: 30},
		})

		checked := 0
		for i := range 20_000 {
			w := sendRequestFrom(t, s, fmt.Sprintf("10.1.%d.%d", i/250, i%250), "POST", "http://head/install/password",
				`{"admin_pass":"wrong"}`)
			if w.Code == 401 {
				checked++
			}
			time.Sleep(30 * time.Millisecond) // 10 minutes in all
			require.LessOrEqual(t, bootsrv.RememberedGuesses(s), 60)
		}

		require.InDelta(t, 30+10*30, checked, 2, "a burst of 30, and 30 more per minute")
	})
}

func FuzzPassword(f *testing.F) {
	f.Add([]byte(rightGuess))
	f.Add([]byte(`{"admin_pass":"\ud800"}`))
	f.Add([]byte(`{"admin_pass":"a"}{`))

	f.Fuzz(func(t *testing.T, body []byte) {
		guess, ok := bootsrv.ParsePassword(body)
		if !ok {
			return
		}

		require.False(t, guess.IsZero(), "%q", body)
		mayHaveKey := bytes.Contains(body, []byte("admin_pass")) || bytes.Contains(body, []byte(`\u`))
		require.True(t, mayHaveKey, "%q", body)
	})
}
