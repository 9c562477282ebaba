package sitefile

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/ncnkit/lifecycle/internal/textfile"
)

// setUpHTTPAndCAs creates the site's HTTP client and returns the authorities for Redfish: those of
// bmcs.ca, or else the same as the client's. nil stands for the system's authorities.
func (s *Site) setUpHTTPAndCAs() (bmcRoots *x509.CertPool, err error) {
	s.tls = &tls.Config{MinVersion: tls.VersionTLS12}
	if s.File.CA != "" {
		s.tls.RootCAs, err = x509.SystemCertPool()
		if err != nil {
			s.tls.RootCAs = x509.NewCertPool()
		}
		if err := addCertificates(s.tls.RootCAs, s.File.CA); err != nil {
			return nil, fmt.Errorf("ca: %w", err)
		}
	}

	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = s.tls.Clone()
	s.HTTP = &http.Client{Transport: transport}

	if s.File.BMCs.CA == "" {
		return s.tls.RootCAs, nil
	}
	bmcRoots = x509.NewCertPool()
	if err := addCertificates(bmcRoots, s.File.BMCs.CA); err != nil {
		return nil, fmt.Errorf("bmcs.ca: %w", err)
	}
	return bmcRoots, nil
}

// isPEM reports whether a key or certificate was pasted in place of a name. Errors about the name
// would quote it.
func isPEM(name string) bool { return strings.Contains(name, "-----BEGIN ") }

func addCertificates(pool *x509.CertPool, path string) error {
	if isPEM(path) {
		return errors.New("give the path of a PEM file, such as ca.pem, instead of its content")
	}
	text, err := textfile.Read(path)
	if err != nil {
		return fmt.Errorf("cannot read the PEM file: %w", err)
	}
	if !pool.AppendCertsFromPEM(text) {
		return fmt.Errorf("%s has no certificate: use a PEM file with a BEGIN CERTIFICATE block", path)
	}
	return nil
}
