// Package slowclient disconnects HTTP clients that have stopped reading their response.
package slowclient

import (
	"net/http"
	"slices"
	"time"
)

// A client must accept each chunk within the timeout.
const (
	chunkSize = 16 << 10
	timeout   = 2 * time.Minute
)

// Drop returns a handler that fails a response once it makes no progress. Unlike
// [http.Server.WriteTimeout], it does not limit how long the handler or a slow download takes.
func Drop(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limited := writer{w}
		next.ServeHTTP(limited, r)
		limited.setDeadline(time.Now().Add(timeout)) // the server has yet to send what it has buffered
	})
}

type writer struct{ http.ResponseWriter }

func (w writer) Write(p []byte) (written int, _ error) {
	defer w.setDeadline(time.Time{}) // HTTP/2 would reset the stream even if no write is pending
	for chunk := range slices.Chunk(p, chunkSize) {
		w.setDeadline(time.Now().Add(timeout))
		n, err := w.ResponseWriter.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// FlushError supports [http.ResponseController.Flush].
func (w writer) FlushError() error {
	w.setDeadline(time.Now().Add(timeout))
	defer w.setDeadline(time.Time{})
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap supports the other methods of [http.ResponseController].
func (w writer) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w writer) setDeadline(t time.Time) {
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(t) // a recorder has no deadlines
}
