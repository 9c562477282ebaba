package httpx_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeTransport is a transport without sockets. It passes the number of each attempt to do,
// starting at 1.
type fakeTransport struct {
	attempts atomic.Int32
	do       func(n int, r *http.Request) (*http.Response, error)
}

func (t *fakeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		_, _ = io.Copy(io.Discard, r.Body)
	}
	return t.do(int(t.attempts.Add(1)), r)
}

func newResponse(status int, contentType, body string) *http.Response {
	return &http.Response{
		StatusCode: status,
		Header:     http.Header{"Content-Type": {contentType}},
		Body:       io.NopCloser(strings.NewReader(body)),
	}
}

// newTruncatedResponse returns a 200 response whose body breaks off after the given text.
func newTruncatedResponse(body string) *http.Response {
	r := newResponse(200, "application/json", "")
	r.Body = io.NopCloser(io.MultiReader(strings.NewReader(body), iotest.ErrReader(io.ErrUnexpectedEOF)))
	return r
}

func newFixedTransport(status int, contentType, body string) *fakeTransport {
	return &fakeTransport{
		do: func(int, *http.Request) (*http.Response, error) { return newResponse(status, contentType, body), nil },
	}
}

func newTestClient(t *fakeTransport) *httpx.Client {
	return httpx.New(httpx.Config{Service: "BSS", URL: "https://gw.test/apis/bss", HTTP: &http.Client{Transport: t}})
}

// In these tests, any text with "canary" is a secret that must not appear in an error.
var (
	get  = httpx.Request{Method: http.MethodGet, Path: "/x", Query: url.Values{"q": {"canary-query"}}}
	post = httpx.Request{Method: http.MethodPost, Path: "/x", JSON: map[string]string{"a": "b"}}
	form = httpx.Request{Method: http.MethodPost, Path: "/x", Form: url.Values{"a": {"b c"}}, Repeatable: true}
)

func TestErrorKinds(t *testing.T) {
	tests := []struct {
		status      int
		read, write lifecycle.Kind
	}{
		{302, lifecycle.Invalid, lifecycle.Invalid},
		{400, lifecycle.Invalid, lifecycle.Invalid},
		{401, lifecycle.Unauthenticated, lifecycle.Unauthenticated},
		{403, lifecycle.Denied, lifecycle.Denied},
		{404, lifecycle.NotFound, lifecycle.NotFound},
		{405, lifecycle.Invalid, lifecycle.Invalid},
		{409, lifecycle.Conflict, lifecycle.Conflict},
		{412, lifecycle.Conflict, lifecycle.Conflict},
		{422, lifecycle.Invalid, lifecycle.Invalid},
		{423, lifecycle.Conflict, lifecycle.Conflict},
		{429, lifecycle.Unavailable, lifecycle.Unavailable},
		{500, lifecycle.Unavailable, lifecycle.Unavailable},
		{501, lifecycle.Unavailable, lifecycle.Unavailable},
		{502, lifecycle.Unavailable, lifecycle.Unknown},
		{503, lifecycle.Unavailable, lifecycle.Unknown},
		{504, lifecycle.Unavailable, lifecycle.Unknown},
		{199, lifecycle.Internal, lifecycle.Internal},
	}
	for _, tc := range tests {
		t.Run(strconv.Itoa(tc.status), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := newTestClient(newFixedTransport(tc.status, "text/plain", "words of the service"))

				_, err := client.Do(t.Context(), get, nil)

				require.Equal(t, tc.read, lifecycle.KindOf(err), "%v", err)
				var se *httpx.StatusError
				require.ErrorAs(t, err, &se)
				require.Equal(t, tc.status, se.Status)
				require.Equal(t, "words of the service", se.Detail)
				require.NotContains(t, err.Error(), "canary")

				_, err = newTestClient(newFixedTransport(tc.status, "text/plain", "")).Do(t.Context(), post, nil)
				require.Equal(t, tc.write, lifecycle.KindOf(err), "%v", err)
			})
		})
	}

	t.Run("503 from the service instead of a gateway", func(t *testing.T) {
		client := newTestClient(newFixedTransport(503, "application/problem+json", `{"title":"maintenance"}`))

		_, err := client.Do(t.Context(), post, nil)

		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "the write has certainly had no effect")
	})
}

func TestDecoding(t *testing.T) {
	tests := []struct {
		name, body string
		isIgnored  bool // the caller passes no target
		want       map[string]any
		wantErr    bool
	}{
		{
			name: "object",
			body: `{"n":12345678901234567890}`,
			want: map[string]any{"n": json.Number("12345678901234567890")},
		},
		{name: "null", body: "null\n"},
		{name: "ignored empty body", isIgnored: true},
		{name: "ignored JSON", body: `{"code":0}`, isIgnored: true},
		{name: "empty body", wantErr: true},
		{name: "text", body: "Hello World!\n", wantErr: true},
		{name: "ignored text", body: "Hello World!\n", isIgnored: true, wantErr: true},
		{name: "two values", body: `{} {}`, wantErr: true},
		{name: "truncated", body: `{"n":`, wantErr: true},
		{name: "another type", body: `["canary-body"]`, wantErr: true},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			client := newTestClient(newFixedTransport(200, "application/json", tc.body))
			var out map[string]any
			var target any
			if !tc.isIgnored {
				target = &out
			}

			_, err := client.Do(t.Context(), get, target)

			if tc.wantErr {
				require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
				require.NotContains(t, err.Error(), "canary")
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.want, out)
		})
	}
}

func TestOnlySafeRequestsAreRetried(t *testing.T) {
	type fault func() (*http.Response, error)
	refused := func() (*http.Response, error) {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	}
	reset := func() (*http.Response, error) {
		return nil, &net.OpError{Op: "read", Err: errors.New("connection reset by peer")}
	}
	status := func(code int) fault {
		return func() (*http.Response, error) { return newResponse(code, "", ""), nil }
	}
	truncated := func(body string) fault {
		return func() (*http.Response, error) { return newTruncatedResponse(body), nil }
	}

	tests := []struct {
		name    string
		request httpx.Request
		fault   fault // of the first two attempts
		tries   int
		kind    lifecycle.Kind
	}{
		{name: "read, 500", request: get, fault: status(500), tries: 3},
		{name: "read, reset", request: get, fault: reset, tries: 3},
		{name: "read, truncated", request: get, fault: truncated("[1,"), tries: 3},
		{name: "repeatable write, reset", request: form, fault: reset, tries: 3},
		{name: "write, not sent", request: post, fault: refused, tries: 3},
		{name: "write, 429", request: post, fault: status(429), tries: 3},
		{name: "write, reset", request: post, fault: reset, tries: 1, kind: lifecycle.Unknown},
		{name: "write, 500", request: post, fault: status(500), tries: 1, kind: lifecycle.Unavailable},
		{name: "write, truncated", request: post, fault: truncated(""), tries: 1, kind: lifecycle.Unknown},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := &fakeTransport{do: func(n int, _ *http.Request) (*http.Response, error) {
					if n < 3 {
						return tc.fault()
					}
					return newResponse(200, "application/json", "[1]"), nil
				}}

				var out []int
				_, err := newTestClient(tr).Do(t.Context(), tc.request, &out)

				require.EqualValues(t, tc.tries, tr.attempts.Load())
				if tc.kind == "" {
					require.NoError(t, err)
					require.Equal(t, []int{1}, out)
				} else {
					require.Equal(t, tc.kind, lifecycle.KindOf(err))
				}
			})
		})
	}
}

// The partial response to the first attempt must not be mistaken for the response to the last.
func TestTruncatedResponseIsDiscardedOnRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := &fakeTransport{do: func(n int, _ *http.Request) (*http.Response, error) {
			if n > 1 {
				return newResponse(503, "text/plain", "down"), nil
			}
			return newTruncatedResponse("[1]"), nil
		}}

		var out []int
		_, err := newTestClient(tr).Do(t.Context(), get, &out)

		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err))
		require.EqualValues(t, 5, tr.attempts.Load())
	})
}

func TestDeadlines(t *testing.T) {
	hang := func() *fakeTransport {
		return &fakeTransport{do: func(_ int, r *http.Request) (*http.Response, error) {
			<-r.Context().Done()
			return nil, r.Context().Err()
		}}
	}

	t.Run("one attempt of a write", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()

			_, err := newTestClient(hang()).Do(t.Context(), post, nil)

			require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err))
			require.Equal(t, 30*time.Second, time.Since(start))
		})
	})

	t.Run("all attempts of a read", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()

			_, err := newTestClient(hang()).Do(t.Context(), get, nil)

			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err))
			require.Less(t, time.Since(start), 3*time.Minute)
		})
	})

	t.Run("the caller's", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()

			_, err := newTestClient(hang()).Do(ctx, get, nil)
			require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err))
			require.ErrorContains(t, err, "GET https://gw.test/apis/bss/x")

			tr := hang()
			_, err = newTestClient(tr).Do(ctx, post, nil)
			require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err), "nothing was sent")
			require.Zero(t, tr.attempts.Load())
		})
	})

	t.Run("a long Retry-After", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			tr := &fakeTransport{do: func(n int, _ *http.Request) (*http.Response, error) {
				r := newResponse(503, "text/plain", "")
				r.Header.Set("Retry-After", "86400")
				return r, nil
			}}
			start := time.Now()

			_, err := newTestClient(tr).Do(t.Context(), get, nil)

			require.ErrorIs(t, err, lifecycle.Unavailable)
			require.Less(t, time.Since(start), time.Minute)
		})
	})
}

func TestRedirects(t *testing.T) {
	elsewhere := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("%s went elsewhere with %q", r.Method, r.Header.Get("Authorization"))
	}))
	defer elsewhere.Close()

	mux := http.NewServeMux()
	mux.Handle("/near", http.RedirectHandler("/there?token=canary-query", http.StatusFound))
	mux.Handle("/far", http.RedirectHandler(elsewhere.URL+"/there?token=canary-query", http.StatusTemporaryRedirect))
	mux.HandleFunc("/there", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "[1]") })
	mux.Handle("/loop", http.RedirectHandler("/loop", http.StatusFound))
	server := httptest.NewServer(mux)
	defer server.Close()
	c := httpx.New(httpx.Config{
		Service: "BSS", URL: server.URL, HTTP: server.Client(), Tokens: staticToken("canary-token"),
	})

	t.Run("a read follows a redirect on the same host", func(t *testing.T) {
		var out []int
		_, err := c.Do(t.Context(), httpx.Request{Method: http.MethodGet, Path: "/near"}, &out)
		require.NoError(t, err)
	})

	refused := map[string]httpx.Request{
		"write to the same host": {Method: http.MethodPatch, Path: "/near", JSON: 1},
		"write to another host":  {Method: http.MethodPatch, Path: "/far", JSON: 1},
		"read from another host": {Method: http.MethodGet, Path: "/far"},
		"loop":                   {Method: http.MethodGet, Path: "/loop"},
	}
	for name, request := range refused {
		t.Run(name, func(t *testing.T) {
			_, err := c.Do(t.Context(), request, nil)

			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "configure the URL")
			require.NotContains(t, err.Error(), "canary")
		})
	}
}

type staticToken string

func (st staticToken) Token(context.Context, bool) (lifecycle.Secret, error) {
	return lifecycle.NewSecret(string(st)), nil
}

type failingTokens struct{}

func (failingTokens) Token(context.Context, bool) (lifecycle.Secret, error) {
	return lifecycle.Secret{}, lifecycle.Unauthenticated.Errorf("the client is not known")
}

func TestTokens(t *testing.T) {
	t.Run("a rejected token is renewed once", func(t *testing.T) {
		tr := newFixedTransport(401, "text/plain", "token canary-token is bad")
		c := httpx.New(httpx.Config{
			Service: "BSS",
			URL:     "https://gw.test",
			HTTP:    &http.Client{Transport: tr},
			Tokens:  staticToken("canary-token"),
		})

		_, err := c.Do(t.Context(), post, nil)

		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.EqualValues(t, 2, tr.attempts.Load(), "one fresh token, no more")
		require.NotContains(t, err.Error(), "canary")
		require.ErrorContains(t, err, "[redacted]")
	})

	t.Run("nothing is sent without a token", func(t *testing.T) {
		tr := newFixedTransport(200, "", "")
		c := httpx.New(httpx.Config{
			Service: "BSS", URL: "https://gw.test", HTTP: &http.Client{Transport: tr}, Tokens: failingTokens{},
		})

		_, err := c.Do(t.Context(), post, nil)

		require.ErrorIs(t, err, lifecycle.Unauthenticated)
		require.Zero(t, tr.attempts.Load())
	})
}

func TestRequestEncoding(t *testing.T) {
	var mu sync.Mutex
	var got []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		mu.Lock()
		defer mu.Unlock()
		got = append(got, strings.Join([]string{
			r.Method, r.URL.String(), r.Header.Get("Content-Type"), r.Header.Get("Authorization"), string(b),
		}, "|"))
	}))
	defer server.Close()
	c := httpx.New(httpx.Config{
		Service: "BSS", URL: server.URL + "/apis/bss/", HTTP: server.Client(), Tokens: staticToken("tok"),
	})

	for _, r := range []httpx.Request{get, post, form} {
		_, err := c.Do(t.Context(), r, nil)
		require.NoError(t, err)
	}

	mu.Lock()
	defer mu.Unlock()
	require.Equal(t, []string{
		"GET|/apis/bss/x?q=canary-query||Bearer tok|",
		`POST|/apis/bss/x|application/json|Bearer tok|{"a":"b"}`,
		"POST|/apis/bss/x|application/x-www-form-urlencoded|Bearer tok|a=b+c",
	}, got)
}

func TestSecretsStayOutOfErrors(t *testing.T) {
	request := httpx.Request{
		Method:  http.MethodPost,
		Path:    "/t",
		Query:   url.Values{"secret": {"canary-query"}},
		Form:    url.Values{"client_secret": {"canary-form"}},
		Secrets: []lifecycle.Secret{lifecycle.NewSecret("canary-form")},
	}
	longEcho := "bad: canary-form canary-pw " + strings.Repeat("x", 280) + "canary-form"
	const oauthError = `{"error":"invalid_client","error_description":"canary-form"}`
	transports := map[string]*fakeTransport{
		"echoed":      newFixedTransport(400, "text/plain", longEcho),
		"OAuth":       newFixedTransport(400, "application/json", oauthError),
		"no response": {do: func(int, *http.Request) (*http.Response, error) { return nil, errors.New("eof") }},
		"wrong body":  newFixedTransport(200, "application/json", `canary-form`),
	}
	for name, tr := range transports {
		t.Run(name, func(t *testing.T) {
			c := httpx.New(httpx.Config{
				Service: "S", URL: "https://user:canary-pw@gw.test/", HTTP: &http.Client{Transport: tr},
			})

			_, err := c.Do(t.Context(), request, nil)

			require.Error(t, err)
			require.NotContains(t, err.Error(), "canary")
		})
	}

	invalidURLs := []string{
		"", "gw.test/canary", "ftp://canary", "https://gw?token=canary", "https://gw/#canary", "https://u:canary@%zz",
		"https:///canary",
	}
	for _, invalid := range invalidURLs {
		t.Run("URL "+invalid, func(t *testing.T) {
			_, err := httpx.New(httpx.Config{Service: "S", URL: invalid}).Do(t.Context(), get, nil)

			require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
			require.NotContains(t, err.Error(), "canary")
		})
	}

	t.Run("body that cannot be encoded", func(t *testing.T) {
		c := newTestClient(newFixedTransport(200, "", ""))
		_, err := c.Do(t.Context(), httpx.Request{Method: "GET", JSON: make(chan int)}, nil)
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

func TestResponseSizeIsLimited(t *testing.T) {
	tr := newFixedTransport(200, "application/json", "["+strings.Repeat(" ", 100)+"]")
	c := httpx.New(httpx.Config{Service: "S", URL: "https://gw", HTTP: &http.Client{Transport: tr}, MaxBytes: 100})

	_, err := c.Do(t.Context(), get, nil)

	require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err))
	require.EqualValues(t, 1, tr.attempts.Load())
}
