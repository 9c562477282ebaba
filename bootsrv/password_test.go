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
	for _, tt := range []struct {
		body, want string
		status     int
	}{
		{rightGuess, `{"success":true}` + "\n", 200},
		{" {\n\"admin_pass\" : \"open\\u0020sesame\" }\n", `{"success":true}` + "\n", 200},
		{`{"admin_pass":"hunter2"}`, `"success":false`, 401},
		{`{"admin_pass":""}`, `"success":false`, 400},
		{`{"ADMIN_PASS":"open sesame"}`, `"success":false`, 400},
		{`{"user":"root","admin_pass":"open sesame","more":{"admin_pass":[1]}}`, `{"success":true}` + "\n", 200},
		{`{"user":"root","admin_pass":"hunter2"}`, `"success":false`, 401},
		{`{"user":"root"}`, `"success":false`, 400},
		{`{"admin_pass":"hunter2","admin_pass":"open sesame"}`, `"success":false`, 400},
		{`{"admin_pass":["open sesame"]}`, `"success":false`, 400},
		{`{"admin_pass":null}`, `"success":false`, 400},
		{`["admin_pass","open sesame"]`, `"success":false`, 400},
		{rightGuess + rightGuess, `"success":false`, 400},
		{rightGuess + "}", `"success":false`, 400},
		{`{"admin_pass":"open sesame"`, `"success":false`, 400},
		{"{\"admin_pass\":\"\xff\"}", `"success":false`, 400},
		{"", `"success":false`, 400}, {"admin_pass=hunter2", `"success":false`, 400},
		{`{"admin_pass":"` + strings.Repeat("hunter2", 600) + `"}`, `"success":false`, 413},
		{`{"admin_pass":"` + strings.Repeat("x", 4096-len(`{"admin_pass":""}`)) + `"}`, `"success":false`, 401},
	} {
		s := newTestServer(t, bootsrv.Config{Password: isOpenSesame})
		w := sendRequest(t, s, "POST", "http://head/install/password", tt.body)
		require.Equal(t, tt.status, w.Code, "%.60q: %s", tt.body, w.Body)
		require.Contains(t, w.Body.String(), tt.want)
		require.Equal(t, "application/json", w.Header().Get("Content-Type"))
		require.NotContains(t, w.Body.String(), "hunter2")
	}
	require.Equal(t, 404, sendRequest(t, newTestServer(t, bootsrv.Config{}), "POST", "http://head/install/password",
		rightGuess).Code, "off")
	w := sendRequest(t, newTestServer(t, bootsrv.Config{Password: isOpenSesame}), "GET",
		"http://head/install/password", "")
	require.Equal(t, 405, w.Code)
}

// A failing check accepts no password, and the password is not leaked.
func TestPasswordFails(t *testing.T) {
	var log bytes.Buffer
	var told []bootsrv.FetchRecord
	s := bootsrv.New(bootsrv.Config{
		Log: slog.New(slog.NewTextHandler(&log, nil)), Audit: func(f bootsrv.FetchRecord) { told = append(told, f) },
		Password: func(_ context.Context, p lifecycle.Secret) (bool, error) { return true, fmt.Errorf("no: %v", p) },
	})
	w := sendRequest(t, s, "POST", "http://head/install/password", rightGuess)
	require.Equal(t, 503, w.Code)
	require.NoError(t, s.Close(t.Context()))
	require.NotContains(t, fmt.Sprintf("%s %s %+v", w.Body, log.String(), told), "sesame")
	require.Len(t, told, 1)
}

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
		s := bootsrv.New(bootsrv.Config{Password: func(ctx context.Context, p lifecycle.Secret) (bool, error) {
			checks++
			return isOpenSesame(ctx, p)
		}})
		defer func() { require.NoError(t, s.Close(t.Context())) }()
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
			rightGuess).Code, "the right one too")
		require.Equal(t, 5, checks)
		require.Equal(t, 401, guess("10.0.0.2").Code, "others are not in the way")
		time.Sleep(time.Minute)
		require.Equal(t, 401, guess("10.0.0.1").Code)
		require.Equal(t, 429, guess("10.0.0.1").Code)

		for i := range 5 { // one network of 64 bits is one guesser
			require.Equal(t, 401, guess(fmt.Sprintf("[fd00::%x]", i+1)).Code)
		}
		require.Equal(t, 429, guess("[fd00::99]").Code)
		require.Equal(t, 401, guess("[fd00:0:0:1::99]").Code)
	})
}

// A few clients that guess as fast as they can do not lock administrators out.
func TestPasswordLockout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := bootsrv.New(bootsrv.Config{Password: isOpenSesame})
		defer func() { require.NoError(t, s.Close(t.Context())) }()
		ask := func(from, body string) int {
			return sendRequestFrom(t, s, from, "POST", "http://head/install/password", body).Code
		}
		second := func() {
			time.Sleep(time.Second)
			for i := range 20 {
				ask(fmt.Sprintf("10.0.0.%d", i+1), `{"admin_pass":"wrong"}`)
			}
		}
		for range 6 {
			began := time.Now()
			for second(); ask("10.1.0.1", rightGuess) != 200; second() {
				require.Less(t, time.Since(began), time.Minute, "the administrator is locked out")
			}
			for range 600 {
				second()
			}
		}
	})
}

// The total rate of guesses and its memory are limited for any number of addresses.
func TestPasswordGlobalRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := bootsrv.New(bootsrv.Config{
			Password: isOpenSesame, Limits: bootsrv.Limits{PasswordBurst: 2, PasswordsPerMinute: 30},
		})
		defer func() { require.NoError(t, s.Close(t.Context())) }()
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
		require.InDelta(t, 30+10*30, checked, 2)
	})
}

func FuzzPassword(f *testing.F) {
	f.Add([]byte(rightGuess))
	f.Add([]byte(`{"admin_pass":"\ud800"}`))
	f.Add([]byte(`{"admin_pass":"a"}{`))
	f.Fuzz(func(t *testing.T, body []byte) {
		guess, ok := bootsrv.ParsePassword(body)
		if ok && (guess.IsZero() ||
			!bytes.Contains(body, []byte("admin_pass")) && !bytes.Contains(body, []byte(`\u`))) {
			t.Errorf("%q", body)
		}
	})
}
