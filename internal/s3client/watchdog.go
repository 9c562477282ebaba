package s3client

import (
	"context"
	"io"
	"net/http"
	"time"

	"github.com/ncnkit/lifecycle"
)

// newIdleTimeoutClient returns the caller's client with three changes. A request without progress
// ends. Redirects are not followed, because a signature is valid for one host only. There is no
// limit for the whole request, because uploads may take long.
func newIdleTimeoutClient(cfg Config) *http.Client {
	client := http.Client{}
	if cfg.HTTP != nil {
		client = *cfg.HTTP
	}
	client.Timeout = 0
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

	next := client.Transport
	if next == nil {
		next = http.DefaultTransport
	}
	client.Transport = &idleTimeoutTransport{next: next, idle: cfg.Timeout}
	return &client
}

// idleTimeoutTransport ends requests without progress.
type idleTimeoutTransport struct {
	next http.RoundTripper
	idle time.Duration
}

// CloseIdleConnections implements the method that [http.Client.CloseIdleConnections] calls.
func (t *idleTimeoutTransport) CloseIdleConnections() {
	if c, ok := t.next.(interface{ CloseIdleConnections() }); ok {
		c.CloseIdleConnections()
	}
}

func (t *idleTimeoutTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	idle := t.idle
	if req.Method == http.MethodPost && req.URL.Query().Has("uploadId") {
		// For CompleteMultipartUpload, some servers copy the parts, and send nothing in the
		// meantime. A retry during that time has destroyed objects (minio/minio issue 17858).
		idle *= 10
	}

	ctx, cancel := context.WithCancelCause(req.Context())
	stalled := lifecycle.Unavailable.Errorf("%s made no progress for %s: check the network and the store",
		req.URL.Host, idle)
	timer := time.AfterFunc(idle, func() { cancel(stalled) })
	req = req.WithContext(ctx)
	if req.Body != nil && req.Body != http.NoBody {
		req.Body = &idleTimeoutRequestBody{req.Body, timer, idle}
	}

	resp, err := t.next.RoundTrip(req)
	timer.Stop()
	if err != nil {
		if cause := context.Cause(ctx); cause == stalled {
			err = cause
		}
		cancel(nil)
		return nil, err
	}

	resp.Body = &idleTimeoutResponseBody{
		ReadCloser: resp.Body, timer: timer, idle: idle, ctx: ctx, stalled: stalled, cancel: cancel,
	}
	return resp, nil
}

// idleTimeoutRequestBody is a request's body. Each read counts as progress.
type idleTimeoutRequestBody struct {
	io.ReadCloser
	timer *time.Timer
	idle  time.Duration
}

func (b *idleTimeoutRequestBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.idle)
	return b.ReadCloser.Read(p)
}

// idleTimeoutResponseBody is a response's body. The time between two reads of the caller does not
// count.
type idleTimeoutResponseBody struct {
	io.ReadCloser
	timer   *time.Timer
	idle    time.Duration
	ctx     context.Context
	stalled error
	cancel  context.CancelCauseFunc
}

func (b *idleTimeoutResponseBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.idle)
	n, err := b.ReadCloser.Read(p)
	b.timer.Stop()
	if err != nil && err != io.EOF && context.Cause(b.ctx) == b.stalled {
		err = b.stalled
	}
	return n, err
}

func (b *idleTimeoutResponseBody) Close() error {
	b.timer.Stop()
	err := b.ReadCloser.Close()
	b.cancel(nil)
	return err
}
