package redfish

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	maxHeader   = 64 << 10
	maxRedirect = 3
	dialTimeout = 10 * time.Second // and as long again for TLS
)

// errPinMismatch is the error for a certificate that matches no pin.
var errPinMismatch = errors.New("its certificate matches no fingerprint in Config.Pins")

// initHTTPClient makes the HTTP client of one BMC, with its own connection and certificate check.
func (p *peer) initHTTPClient(cfg Config) {
	transport := &http.Transport{}
	if cfg.HTTP != nil && cfg.HTTP.Transport != nil {
		own, ok := cfg.HTTP.Transport.(*http.Transport)
		if !ok {
			p.client = &http.Client{Transport: cfg.HTTP.Transport, CheckRedirect: allowSameHostRedirect}
			return
		}
		transport = own.Clone()
	}

	p.configureTransport(transport, cfg)
	p.transport = transport
	p.client = &http.Client{Transport: transport, CheckRedirect: allowSameHostRedirect}
}

// configureTransport sets the certificate check and the limits for this BMC.
func (p *peer) configureTransport(transport *http.Transport, cfg Config) {
	if transport.TLSClientConfig == nil {
		transport.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	if transport.TLSClientConfig.CipherSuites == nil {
		transport.TLSClientConfig.CipherSuites = listCipherSuites()
	}
	if cfg.Roots != nil {
		transport.TLSClientConfig.RootCAs = cfg.Roots
	}
	if pins := cfg.Pins[p.name]; len(pins) > 0 {
		transport.TLSClientConfig.InsecureSkipVerify = true // the pin replaces the check of the certificate chain
		transport.TLSClientConfig.VerifyConnection = newPinVerifier(pins)
	}

	// Use one connection, and no HTTP/2, which repeats requests by itself.
	transport.ForceAttemptHTTP2 = false
	transport.TLSNextProto = map[string]func(string, *tls.Conn) http.RoundTripper{}
	transport.MaxConnsPerHost = 1
	transport.MaxIdleConnsPerHost = 1

	transport.IdleConnTimeout = cfg.IdleTimeout
	transport.TLSHandshakeTimeout = min(cfg.Timeout, dialTimeout)
	if transport.DialContext == nil {
		transport.DialContext = (&net.Dialer{Timeout: min(cfg.Timeout, dialTimeout)}).DialContext
	}

	transport.MaxResponseHeaderBytes = maxHeader
	transport.DisableCompression = true // a small compressed response could grow huge
}

// listCipherSuites returns Go's secure suites for TLS 1.2, and their counterparts with RSA key
// exchange, because some BMCs have no other (mrlhansen/idrac_exporter, issue 204). Go offers those
// last, whatever their order here.
func listCipherSuites() []uint16 {
	ids := []uint16{
		tls.TLS_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_RSA_WITH_AES_128_CBC_SHA, tls.TLS_RSA_WITH_AES_256_CBC_SHA,
	}
	for _, suite := range tls.CipherSuites() {
		ids = append(ids, suite.ID)
	}
	return ids
}

// allowSameHostRedirect permits redirects of reads, within the same host.
func allowSameHostRedirect(req *http.Request, via []*http.Request) error {
	from := via[0]
	staysInService := req.URL.Host == from.URL.Host && req.URL.Scheme == from.URL.Scheme && isRedfishPath(req.URL.Path)
	if from.Method != http.MethodGet || !staysInService || len(via) > maxRedirect {
		return http.ErrUseLastResponse
	}
	return nil
}

// newPinVerifier verifies a connection by the fingerprint of its certificate.
func newPinVerifier(pins []string) func(tls.ConnectionState) error {
	var want []string
	for _, pin := range pins {
		if f, err := normalizeFingerprint(pin); err == nil {
			want = append(want, f)
		}
	}

	return func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) == 0 {
			return errPinMismatch
		}
		sum := sha256.Sum256(state.PeerCertificates[0].Raw)
		if slices.Contains(want, hex.EncodeToString(sum[:])) {
			return nil
		}
		return fmt.Errorf("%w: it has %x", errPinMismatch, sum)
	}
}

// normalizeFingerprint returns a fingerprint in lower case without colons.
func normalizeFingerprint(s string) (string, error) {
	plain := strings.ToLower(strings.ReplaceAll(s, ":", ""))
	if sum, err := hex.DecodeString(plain); err != nil || len(sum) != sha256.Size {
		return "", fmt.Errorf("%q is not the SHA-256 of a certificate in hexadecimal", s)
	}
	return plain, nil
}
