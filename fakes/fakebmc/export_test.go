package fakebmc

import (
	"net"
	"time"
)

// ServePipe is Serve for one client in testing/synctest. ServePipe also returns the client's
// connection.
func ServePipe(cfg Config) (*Server, net.Conn, error) {
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, nil, err
	}
	client, server := net.Pipe()
	s, err := serveOn(cfg, pipeSocket{server}, server.LocalAddr().String())
	return s, silentlyClosing{client}, err
}

// pipeSocket treats each write to a pipe as one datagram.
type pipeSocket struct{ net.Conn }

func (p pipeSocket) ReadFrom(buf []byte) (int, net.Addr, error) {
	n, err := p.Read(buf)
	return n, p.RemoteAddr(), err
}

func (p pipeSocket) WriteTo(data []byte, _ net.Addr) (int, error) { return p.Write(data) }

// silentlyClosing hides Close from the server, as UDP does.
type silentlyClosing struct{ net.Conn }

func (silentlyClosing) Close() error { return nil }

// WithCallTimeout returns c with another time limit for the calls to its Backend.
func WithCallTimeout(c Config, d time.Duration) Config {
	c.callTimeout = d
	return c
}
