// Package pipehttp serves HTTP over an unbuffered connection in memory, for testing/synctest.
package pipehttp

import (
	"io"
	"net"
	"net/http"
	"time"
)

type listener chan net.Conn

func (l listener) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}
func (l listener) Close() error   { close(l); return nil }
func (l listener) Addr() net.Addr { return &net.UnixAddr{} }

// Get sends a request to a new server, and returns the connection with the unread response. The
// caller must call stop.
func Get(handler http.Handler, path string) (conn net.Conn, stop func()) {
	server := &http.Server{Handler: handler, ReadHeaderTimeout: 10 * time.Second}
	conns := make(listener)
	go func() { _ = server.Serve(conns) }()

	conn, accepted := net.Pipe()
	conns <- accepted
	_, _ = io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: server\r\n\r\n") // a read reports the error
	return conn, func() { _, _ = conn.Close(), server.Close() }
}
