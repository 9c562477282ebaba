package main

import (
	"crypto/tls"
	"log/slog"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// tlsFiles are the PEM files of the server's certificate chain and private key.
type tlsFiles struct {
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// certificateReloadInterval is much shorter than the time by which tools renew a certificate ahead
// of its expiry.
const certificateReloadInterval = time.Minute

// loadTLSConfig returns a configuration that picks up renewed certificates, or nil if f is nil.
// While the files are unusable, for example during a renewal, the previous certificate stays in
// use.
func (f *tlsFiles) loadTLSConfig(log *slog.Logger) (*tls.Config, error) {
	if f == nil {
		return nil, nil
	}
	first, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("tls: %w", err)
	}

	var mu sync.Mutex
	current := &first
	lastRead := time.Now()
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(lastRead) < certificateReloadInterval {
			return current, nil
		}

		lastRead = time.Now()
		if renewed, err := tls.LoadX509KeyPair(f.Cert, f.Key); err != nil {
			log.Error("cannot reload the certificate; keeping the previous one", "error", err)
		} else {
			current = &renewed
		}
		return current, nil
	}}, nil
}
