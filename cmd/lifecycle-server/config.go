package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path/filepath"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/textfile"
	"github.com/ncnkit/lifecycle/internal/yamlfile"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/rest/bearer"
	"github.com/ncnkit/lifecycle/sitefile"
)

// config is the server's configuration file. Relative paths are resolved from the file's directory.
type config struct {
	Site   string    `json:"site"`
	Listen string    `json:"listen"`
	TLS    *tlsFiles `json:"tls,omitempty"`
	// PlainHTTP allows listening on a non-loopback address without TLS, for use behind a gateway
	// that terminates TLS. It also allows fetching the issuer's keys without TLS.
	PlainHTTP  bool           `json:"plainHTTP,omitempty"`
	BasePath   string         `json:"basePath,omitempty"` // the path prefix that a gateway strips
	Tokens     tokenConfig    `json:"tokens"`
	GlobalData map[string]any `json:"globalData,omitempty"`
	Docs       string         `json:"docs,omitempty"`
	Allow      rest.Allow     `json:"allow,omitzero"`
	Boot       *sitefile.Boot `json:"boot,omitempty"` // nil disables the boot listener
}

type tokenConfig struct {
	bearer.Config
	URL string `json:"url,omitempty"` // where clients get a token, for /openapi.json
	CA  string `json:"ca,omitempty"`  // PEM file of CAs to trust when fetching the keys. Default: system roots
}

func loadConfig(path string) (config, error) {
	c, err := readAndValidateConfig(path)
	if err != nil {
		return c, lifecycle.Invalid.Errorf("%s: %w", path, err)
	}

	paths := []*string{&c.Site, &c.Docs, &c.Tokens.CA}
	if c.TLS != nil {
		paths = append(paths, &c.TLS.Cert, &c.TLS.Key)
	}
	if c.Boot != nil {
		paths = append(paths, &c.Boot.Root, &c.Boot.Nodes, &c.Boot.Password)
	}
	for _, p := range paths {
		if *p, err = textfile.ResolvePath(filepath.Dir(path), *p); err != nil {
			return c, lifecycle.Invalid.Errorf("%s: %w", path, err)
		}
	}
	return c, nil
}

func readAndValidateConfig(path string) (c config, err error) {
	text, err := textfile.Read(path)
	if err != nil {
		return c, err
	}
	if _, err := yamlfile.Parse(text); err != nil {
		return c, err
	}
	if err := yaml.UnmarshalStrict(text, &c); err != nil {
		return c, err
	}
	return c, c.validate()
}

func (c config) validate() error {
	hasTLS := c.TLS != nil
	hasKeyPair := hasTLS && c.TLS.Cert != "" && c.TLS.Key != ""

	rules := []struct {
		isBroken bool
		problem  string
	}{
		{c.Site == "", "site is missing"},
		{c.Listen == "", "listen is missing"},
		{len(c.Tokens.Issuers) == 0, "tokens.issuers is missing"},
		{c.Tokens.Audience == "", "tokens.audience is missing"},
		{c.Tokens.Keys == "", "tokens.keys is missing"},
		{isRemotePlainHTTP(c.Tokens.Keys) && !c.PlainHTTP,
			"tokens.keys is unencrypted, so anyone on the network could forge tokens; use an https URL"},
		{hasTLS && !hasKeyPair, "tls needs cert and key"},
		{hasTLS && c.PlainHTTP, "set tls or plainHTTP, not both"},
		{!hasTLS && !c.PlainHTTP && !isLoopback(c.Listen),
			"tokens would reach " + c.Listen + " unencrypted; set tls, or plainHTTP if a gateway terminates TLS"},
	}
	for _, rule := range rules {
		if rule.isBroken {
			return errors.New(rule.problem)
		}
	}
	return nil
}

// checkBootPort returns an error if the boot listener would receive the requests that are meant for
// the site's netboot installer.
func (c config) checkBootPort(installer *sitefile.Installer) error {
	if c.Boot == nil || installer == nil || installer.Netboot == nil {
		return nil
	}

	_, bootPort, _ := net.SplitHostPort(c.Boot.Listen)
	if _, port, _ := net.SplitHostPort(installer.Netboot.ListenAddress()); port == bootPort {
		return errors.New("boot.listen uses the same port as the site's installer.netboot; choose another port")
	}
	return nil
}

func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

func isRemotePlainHTTP(address string) bool {
	u, err := url.Parse(address)
	return err == nil && u.Scheme == "http" && !isLoopback(net.JoinHostPort(u.Hostname(), "0"))
}

func (t tokenConfig) newVerifier(log *slog.Logger) (*bearer.Verifier, error) {
	t.Log = log
	if t.CA != "" {
		text, err := textfile.Read(t.CA)
		if err != nil {
			return nil, lifecycle.Invalid.Errorf("tokens.ca: %w", err)
		}
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(text) {
			return nil, lifecycle.Invalid.Errorf("tokens.ca: %s contains no PEM certificate", t.CA)
		}
		t.Client = &http.Client{Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: roots},
		}}
	}
	return bearer.New(t.Config), nil
}
