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

// certificateReloadInterval is short against the time in which tools renew a certificate.
const certificateReloadInterval = time.Minute

// loadTLSConfig returns a configuration that picks up a renewed certificate, and nil for nil. While
// the files are unusable, as in the middle of a renewal, the last certificate stays.
func (f *tlsFiles) loadTLSConfig(log *slog.Logger) (*tls.Config, error) {
	if f == nil {
		return nil, nil
	}
	first, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("tls: %w", err)
	}

	var mu sync.Mutex
	current, lastRead := &first, time.Now()
	return &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(lastRead) < certificateReloadInterval {
			return current, nil
		}
		lastRead = time.Now()
		if renewed, err := tls.LoadX509KeyPair(f.Cert, f.Key); err != nil {
			log.Error("the certificate cannot be read again, so the last one stays", "error", err)
		} else {
			current = &renewed
		}
		return current, nil
	}}, nil
}
