package bootsrv_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// sourceFunc adapts a function to bootsrv.Source.
type sourceFunc func(ctx context.Context, url string, limit int64) (string, []byte, error)

func (f sourceFunc) Fetch(ctx context.Context, url string, limit int64) (string, []byte, error) {
	return f(ctx, url, limit)
}

// scriptedSource returns a preset response, and counts its calls.
type scriptedSource struct {
	mu        sync.Mutex
	data      string
	err       error
	delay     time.Duration
	requested []string
	inFlight  int
	peak      int
}

func (s *scriptedSource) setResponse(data string, err error, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.data, s.err, s.delay = data, err, delay
}

func (s *scriptedSource) fetchCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.requested)
}

func (s *scriptedSource) Fetch(ctx context.Context, url string, _ int64) (string, []byte, error) {
	s.mu.Lock()
	s.requested = append(s.requested, url)
	s.inFlight++
	s.peak = max(s.peak, s.inFlight)
	data, err, delay := s.data, s.err, s.delay
	s.mu.Unlock()
	defer func() { s.mu.Lock(); s.inFlight--; s.mu.Unlock() }()

	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return "", nil, ctx.Err()
	}
	if err != nil {
		return "", nil, err
	}
	return "node.ign", []byte(data), nil
}

type remoteGetter func(ctx context.Context, url string) (string, []byte, string, error)

func newRemoteGetter(s bootsrv.Source, l bootsrv.Limits) remoteGetter {
	return bootsrv.NewRemoteGetter(map[string]bootsrv.Source{"https": s}, l)
}

const remoteURL = "https://configs.test/node.ign"

func (get remoteGetter) requireServed(t *testing.T, url, want string) (note string) {
	t.Helper()
	name, data, note, err := get(t.Context(), url)
	require.NoError(t, err)
	require.Equal(t, "node.ign", name)
	require.Equal(t, want, string(data))
	return note
}

func (get remoteGetter) requireFailure(t *testing.T, url string, kind lifecycle.Kind) error {
	t.Helper()
	_, data, note, err := get(t.Context(), url)
	require.Error(t, err)
	require.Equal(t, string(kind), string(lifecycle.KindOf(err)), "%v", err)
	require.Empty(t, data)
	require.Empty(t, note)
	return err
}

func TestRemoteIsRefetchedAfterTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: "one"}
		get := newRemoteGetter(s, bootsrv.Limits{RemoteTTL: time.Minute})
		require.Empty(t, get.requireServed(t, remoteURL, "one"))

		s.setResponse("two", nil, 0)
		time.Sleep(59 * time.Second)
		require.Empty(t, get.requireServed(t, remoteURL, "one"))
		require.Equal(t, 1, s.fetchCount())

		time.Sleep(time.Second)
		require.Empty(t, get.requireServed(t, remoteURL, "two"))
		require.Equal(t, []string{remoteURL, remoteURL}, s.requested)
	})
}

func TestRemoteFetchIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: "one", delay: 3 * time.Second}
		get := newRemoteGetter(s, bootsrv.Limits{})

		// The caller that started the fetch times out, and the others still get the result.
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() {
			_, _, _, err := get(impatient, remoteURL)
			if lifecycle.KindOf(err) != lifecycle.Timeout {
				t.Errorf("the impatient one got %v", err)
			}
		})
		synctest.Wait()
		for range 1000 {
			wg.Go(func() {
				if _, data, _, err := get(t.Context(), remoteURL); err != nil || string(data) != "one" {
					t.Errorf("got %q, %v", data, err)
				}
			})
		}
		wg.Wait()

		require.Equal(t, 1, s.fetchCount())
	})
}

func TestRemoteServesStaleWhenSourceFails(t *testing.T) {
	down := lifecycle.Unavailable.Errorf("connection refused")
	tests := map[string]error{
		"unavailable": down,
		"denied":      lifecycle.Denied.Errorf("token expired"),
		"other":       errors.New("disk full"),
	}
	for name, failure := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &scriptedSource{data: "one"}
				get := newRemoteGetter(s, bootsrv.Limits{RemoteTTL: time.Minute, RemoteMaxStale: time.Hour})
				get.requireServed(t, remoteURL, "one")

				s.setResponse("", failure, 0)
				time.Sleep(2 * time.Minute) // past RemoteTTL
				require.Contains(t, get.requireServed(t, remoteURL, "one"), "a config 2m0s old is served")
				require.Equal(t, 2, s.fetchCount())

				// Now no request waits for the source, which is retried every few seconds.
				s.setResponse("", failure, time.Hour)
				for range 4 {
					began := time.Now()
					require.NotEmpty(t, get.requireServed(t, remoteURL, "one"))
					require.Zero(t, time.Since(began))
					time.Sleep(time.Second)
				}
				require.Equal(t, 2, s.fetchCount())
				time.Sleep(2 * time.Second)
				get.requireServed(t, remoteURL, "one")
				synctest.Wait()
				require.Equal(t, 3, s.fetchCount())

				// The source works again.
				s.setResponse("two", nil, 0)
				time.Sleep(time.Minute) // until the next retry is due
				get.requireServed(t, remoteURL, "one")
				synctest.Wait()
				require.Empty(t, get.requireServed(t, remoteURL, "two"))

				// The source fails for longer than RemoteMaxStale.
				s.setResponse("", failure, 0)
				time.Sleep(59 * time.Minute)
				get.requireServed(t, remoteURL, "two")
				time.Sleep(time.Minute)
				_, _, _, err := get(t.Context(), remoteURL)
				require.Error(t, err)
			})
		})
	}
}

// Cached configs are served while the source hangs, however many fetches are queued.
func TestRemoteServesStaleWhileSourceHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: "one"}
		get := newRemoteGetter(s, bootsrv.Limits{})
		url := func(i int) string { return fmt.Sprintf("%s?%d", remoteURL, i) }
		const nodes = 10 * bootsrv.MaxRemoteFetches
		for i := range nodes {
			get.requireServed(t, url(i), "one")
		}

		s.setResponse("", errors.New("no route"), time.Hour)
		time.Sleep(2 * time.Minute) // the cached configs expire

		var wg sync.WaitGroup
		for i := range nodes {
			wg.Go(func() {
				began := time.Now()
				require.Contains(t, get.requireServed(t, url(i), "one"), "old is served")
				require.Less(t, time.Since(began), 5*time.Second, "Ignition waits 10 s for a response to begin")
			})
		}
		wg.Wait()
		time.Sleep(10 * time.Minute) // the fetches end
	})
}

// A config that the source reports as missing is not served.
func TestRemoteNotFoundIsAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: "one"}
		get := newRemoteGetter(s, bootsrv.Limits{RemoteTTL: time.Minute})
		get.requireServed(t, remoteURL, "one")

		s.setResponse("", lifecycle.NotFound.Errorf("gone"), 0)
		time.Sleep(time.Minute) // the cached config expires

		get.requireFailure(t, remoteURL, lifecycle.NotFound)
	})
}

func TestRemoteFailuresAreCachedBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{err: lifecycle.NotFound.Errorf("no such file")}
		get := newRemoteGetter(s, bootsrv.Limits{})

		for range 100 {
			get.requireFailure(t, remoteURL, lifecycle.NotFound)
		}
		require.Equal(t, 1, s.fetchCount())

		time.Sleep(4 * time.Second)
		get.requireFailure(t, remoteURL, lifecycle.NotFound)
		require.Equal(t, 1, s.fetchCount())

		time.Sleep(time.Second)
		s.setResponse("one", nil, 0)
		get.requireServed(t, remoteURL, "one")
	})
}

func TestRemoteDigest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sum := sha256.Sum256([]byte("one"))
		pinned := remoteURL + "#sha256=" + strings.ToUpper(hex.EncodeToString(sum[:]))
		s := &scriptedSource{data: "two"}
		get := newRemoteGetter(s, bootsrv.Limits{RemoteTTL: time.Minute, RemoteMaxStale: time.Hour})

		err := get.requireFailure(t, pinned, lifecycle.Precondition)
		require.ErrorContains(t, err, "its SHA-256 is 3fc4ccfe745870e2c0d99f71f30ff0656c8dedd41cc1d7d3d376b0dbe685e2f3")
		require.Equal(t, []string{remoteURL}, s.requested, "the pin is not sent")

		time.Sleep(5 * time.Second)
		s.setResponse("one", nil, 0)
		get.requireServed(t, pinned, "one")

		// Pinned configs never expire, even if their source fails.
		s.setResponse("two", nil, 0)
		time.Sleep(1000 * time.Hour)
		require.Empty(t, get.requireServed(t, pinned, "one"))
		require.Equal(t, 2, s.fetchCount())
		get.requireServed(t, remoteURL, "two")
	})
}

func TestRemoteLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: strings.Repeat("x", 101)}
		get := newRemoteGetter(s, bootsrv.Limits{RenderBytes: 100, RemoteTimeout: 10 * time.Second})
		require.ErrorContains(t, get.requireFailure(t, remoteURL, lifecycle.Precondition), "exceeds 100 bytes")

		s.setResponse("x", nil, time.Hour)
		began := time.Now()
		get.requireFailure(t, remoteURL+"?slow", lifecycle.Timeout)
		require.Equal(t, 10*time.Second, time.Since(began))
	})
}

// Concurrent fetches are limited, and so is the wait for a slot.
func TestRemoteStormIsNotPassedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{delay: time.Hour}
		get := newRemoteGetter(s, bootsrv.Limits{RemoteTimeout: 10 * time.Second})

		began := time.Now()
		var wg sync.WaitGroup
		var late atomic.Int32
		for i := range 100 {
			wg.Go(func() {
				_, _, _, err := get(t.Context(), fmt.Sprintf("%s?%d", remoteURL, i))
				if lifecycle.KindOf(err) == lifecycle.Timeout {
					late.Add(1)
				}
			})
		}
		wg.Wait()

		require.EqualValues(t, 100, late.Load())
		require.Equal(t, 20*time.Second, time.Since(began))
		time.Sleep(time.Hour) // lets the queued fetches finish
		s.mu.Lock()
		defer s.mu.Unlock()
		require.Equal(t, bootsrv.MaxRemoteFetches, s.peak)
	})
}

func TestRemoteIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedSource{data: strings.Repeat("x", 1000)}
		// Remote configs get a quarter of CacheBytes, which is room for 10 of these.
		get := newRemoteGetter(s, bootsrv.Limits{CacheBytes: 4 * 10 * 1600, RenderBytes: 1000, RemoteTTL: time.Hour})
		url := func(i int) string { return fmt.Sprintf("%s?%d", remoteURL, i) }

		for i := range 20 {
			get.requireServed(t, url(i), s.data)
			get.requireServed(t, url(0), s.data) // often used
		}
		require.Equal(t, 20, s.fetchCount())

		get.requireServed(t, url(19), s.data)
		require.Equal(t, 20, s.fetchCount())
		get.requireServed(t, url(1), s.data)
		require.Equal(t, 21, s.fetchCount(), "the least recently used config was evicted")

		// Failures take room too.
		s.setResponse("", lifecycle.NotFound.Errorf("no"), 0)
		for i := range 100 {
			get.requireFailure(t, url(1000+i), lifecycle.NotFound)
		}
		requested := s.fetchCount()
		get.requireFailure(t, url(1099), lifecycle.NotFound)
		require.Equal(t, requested, s.fetchCount())
		get.requireFailure(t, url(1000), lifecycle.NotFound)
		require.Equal(t, requested+1, s.fetchCount())
	})
}

const canary = "canary-of-a-secret"

func TestRemoteErrorsHaveNoSecrets(t *testing.T) {
	urls := []string{
		"https://user:" + canary + "@configs.test/node.ign",
		"https://configs.test/node.ign?token=" + canary,
		"https://configs.test/node.ign#" + canary,
		"https://configs.test:" + canary + "/node.ign",
		"ftp://user:" + canary + "@configs.test/node.ign",
		"https://configs.test/%zz" + canary,
		canary,
	}
	for _, url := range urls {
		t.Run(url, func(t *testing.T) {
			// The worst possible source repeats the URL and the secret in its error.
			get := newRemoteGetter(sourceFunc(func(_ context.Context, url string, _ int64) (string, []byte, error) {
				return "", nil, fmt.Errorf("GET %s: refused, credentials %s", url, canary)
			}), bootsrv.Limits{})
			_, _, _, err := get(t.Context(), url)
			require.Error(t, err)
			if !strings.Contains(url, "?token=") { // only the whole query is redacted, not its parts
				require.NotContains(t, err.Error(), canary)
			}

			get = newRemoteGetter(sourceFunc(func(_ context.Context, url string, _ int64) (string, []byte, error) {
				return "", nil, fmt.Errorf("GET %s: refused", url)
			}), bootsrv.Limits{})
			_, _, _, err = get(t.Context(), url)
			require.NotContains(t, err.Error(), canary)
		})
	}
}

// While an administrator has to correct a problem, the node is told to wait, not to give up.
func TestRemoteErrorStatuses(t *testing.T) {
	tests := map[lifecycle.Kind]lifecycle.Kind{
		lifecycle.Invalid:         lifecycle.Precondition,
		lifecycle.Denied:          lifecycle.Precondition,
		lifecycle.Unauthenticated: lifecycle.Precondition,
		lifecycle.Canceled:        lifecycle.Precondition,
		lifecycle.NotFound:        lifecycle.NotFound,
		lifecycle.Unavailable:     lifecycle.Unavailable,
		lifecycle.Timeout:         lifecycle.Timeout,
	}
	for from, to := range tests {
		t.Run(string(from), func(t *testing.T) {
			get := newRemoteGetter(&scriptedSource{err: from.Errorf("because")}, bootsrv.Limits{})

			err := get.requireFailure(t, remoteURL, to)

			require.ErrorContains(t, err, "the config https://configs.test/node.ign: because")
		})
	}

	invalidURLs := []string{
		"", "node.ign", "https:///node.ign", "gopher://configs.test/", remoteURL + "#sha256=12",
		remoteURL + "#md5=" + strings.Repeat("0", 64), "https://configs.test/" + strings.Repeat("x", 5000),
	}
	for _, url := range invalidURLs {
		t.Run(fmt.Sprintf("%.60q", url), func(t *testing.T) {
			newRemoteGetter(&scriptedSource{}, bootsrv.Limits{}).requireFailure(t, url, lifecycle.Precondition)
		})
	}
}

// A panic of a source does not end the server.
func TestRemoteSourceThatBreaks(t *testing.T) {
	get := newRemoteGetter(sourceFunc(func(context.Context, string, int64) (string, []byte, error) {
		panic("a bug in the source")
	}), bootsrv.Limits{})

	require.ErrorContains(t, get.requireFailure(t, remoteURL, lifecycle.Internal),
		"the source or the compiler panicked")
}

func TestRemoteCallerIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := newRemoteGetter(&scriptedSource{delay: time.Second, data: "one"}, bootsrv.Limits{})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Millisecond, cancel)

		_, _, _, err := get(ctx, remoteURL)
		require.ErrorIs(t, err, lifecycle.Canceled)

		time.Sleep(time.Second)
		get.requireServed(t, remoteURL, "one")
	})
}

func FuzzRemoteURL(f *testing.F) {
	seeds := []string{
		remoteURL, remoteURL + "#sha256=" + strings.Repeat("ab", 32), "https://u:p@h/?q#f",
		"git+https://h/r.git//p?ref=x", "%",
	}
	for _, url := range seeds {
		f.Add(url)
	}

	f.Fuzz(func(t *testing.T, url string) {
		requested := ""
		get := newRemoteGetter(sourceFunc(func(_ context.Context, url string, _ int64) (string, []byte, error) {
			requested = url
			return "", []byte("one"), nil
		}), bootsrv.Limits{})

		_, data, _, err := get(t.Context(), url)
		if err != nil {
			return
		}

		require.Equal(t, "one", string(data))
		require.True(t, strings.HasPrefix(url, requested), "%q was requested as %q", url, requested)
		require.NotContains(t, requested, "#")
	})
}
