package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func writeFile(t *testing.T, dir, name, text string) string {
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// writeCertificate writes a self-signed certificate for loopback, and its key.
func writeCertificate(t *testing.T, dir string) (*tlsFiles, *x509.Certificate) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)

	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return &tlsFiles{
		Cert: writeFile(t, dir, "tls.crt", encodePEM("CERTIFICATE", der)),
		Key:  writeFile(t, dir, "tls.key", encodePEM("PRIVATE KEY", key)),
	}, cert
}

func TestTokensLeaveTheMachineUnencryptedOnlyOnRequest(t *testing.T) {
	tests := map[string]bool{
		`listen: "127.0.0.1:80"`:                                 true,
		`listen: "[::1]:80"`:                                     true,
		`listen: ":80"`:                                          false,
		`listen: "192.0.2.1:80"`:                                 false,
		`listen: ":80", plainHTTP: true`:                         true,
		`listen: ":80", tls: {cert: c, key: k}`:                  true,
		`listen: ":80", tls: {cert: c}`:                          false,
		`listen: ":80", tls: {cert: c, key: k}, plainHTTP: true`: false,
	}
	for text, isValid := range tests {
		t.Run(text, func(t *testing.T) {
			file := "{site: s, tokens: {issuers: [i], audience: a, keys: k}, " + text + "}"

			_, err := loadConfig(writeFile(t, t.TempDir(), "server.yaml", file))

			if isValid {
				assert.NoError(t, err, text)
			} else {
				assert.ErrorIs(t, err, lifecycle.Invalid, text)
			}
		})
	}
}

func TestSigningKeysAreNotFetchedInPlainText(t *testing.T) {
	tests := map[string]bool{
		`keys: "https://login/keys"}`:                 true,
		`keys: "http://127.0.0.1:8080/keys"}`:         true,
		`keys: "http://[::1]/keys"}`:                  true,
		`keys: "http://login/keys"}`:                  false,
		`keys: "HTTP://localhost@login/keys"}`:        false,
		`keys: "http://login/keys"}, plainHTTP: true`: true,
	}
	for text, isValid := range tests {
		t.Run(text, func(t *testing.T) {
			file := `{site: s, listen: "localhost:80", tokens: {issuers: [i], audience: a, ` + text + "}"

			_, err := loadConfig(writeFile(t, t.TempDir(), "server.yaml", file))

			if isValid {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, lifecycle.Invalid)
			}
		})
	}
}

func TestRenewedCertificateIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		files, first := writeCertificate(t, dir)
		config, err := files.loadTLSConfig(slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		servedLater := func() []byte {
			time.Sleep(certificateReloadInterval)
			cert, err := config.GetCertificate(nil)
			require.NoError(t, err)
			return cert.Certificate[0]
		}

		writeFile(t, dir, "tls.key", "half written")
		require.Equal(t, first.Raw, servedLater())

		_, renewed := writeCertificate(t, dir)
		require.Equal(t, renewed.Raw, servedLater())
	})
}

// The program speaks TLS, and fetches the keys of CSM's tokens from behind a private CA.
func TestServerWithTLSAndAPrivateCA(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	key, err := jose.JSONWebKey{Key: public}.MarshalJSON()
	require.NoError(t, err)
	keycloak := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys": [%s]}`, key)
	}))
	defer keycloak.Close()

	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: private}, nil)
	require.NoError(t, err)
	token, err := jwt.Signed(signer).Claims(map[string]any{
		"iss": "realm", "aud": "shasta", "exp": time.Now().Add(time.Hour).Unix(),
		"resource_access": map[string]any{"shasta": map[string]any{"roles": []string{"admin"}}},
	}).Serialize()
	require.NoError(t, err)

	dir := t.TempDir()
	_, cert := writeCertificate(t, dir)
	writeFile(t, dir, "ca.crt", encodePEM("CERTIFICATE", keycloak.Certificate().Raw))
	writeFile(t, dir, "site.yaml", `{cluster: c, inventory: file, nodes: {n1: {role: worker, addr: n1}},
  kubeconfig: k, ssh: {key: k, knownHosts: k}, journal: journal}`)
	cmd, url, log := startServer(t, writeFile(t, dir, "server.yaml", `{site: site.yaml, listen: "127.0.0.1:0",
  tls: {cert: tls.crt, key: tls.key},
  tokens: {issuers: [realm], audience: shasta, keys: "`+keycloak.URL+`", ca: ca.crt,
    claims: [resource_access.shasta.roles]}}`))
	defer func() { _ = cmd.Process.Kill(); <-log; _ = cmd.Wait() }()

	roots := x509.NewCertPool()
	roots.AddCert(cert)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	defer client.CloseIdleConnections()
	get := func(url string) int {
		req, err := http.NewRequest(http.MethodGet, url, nil)
		require.NoError(t, err)
		req.Header.Set("Authorization", "Bearer "+token)
		resp, err := client.Do(req)
		if err != nil {
			return 0
		}
		resp.Body.Close()
		return resp.StatusCode
	}

	require.True(t, strings.HasPrefix(url, "https://"), url)
	assert.Equal(t, http.StatusOK, get(url+"/ncn/rebuild"))
	assert.Equal(t, http.StatusOK, get(url+"/metrics"))
	assert.NotEqual(t, http.StatusOK, get(strings.Replace(url, "https", "http", 1)+"/healthz"))
}

func TestServerServesTheInstallerOfItsSite(t *testing.T) {
	free, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, free.Close())
	dir := t.TempDir()
	address := free.Addr().String()
	writeFile(t, dir, "site.yaml", `{cluster: c, inventory: file, nodes: {n1: {role: worker, addr: 192.0.2.1}},
  kubeconfig: k, ssh: {key: k, knownHosts: k}, journal: journal, backups: backups,
  installer: {join: self, netboot: {url: "http://`+address+`", root: ., image: debian/12, ownLogin: true}}}`)
	const settings = `site: site.yaml, listen: "127.0.0.1:0", tokens: {issuers: [i], audience: a, keys: "https://k"}`

	colliding := writeFile(t, dir, "both.yaml", `{`+settings+`, boot: {listen: "`+address+`", root: ., nodes: .}}`)
	err = runServer(t.Context(), colliding, lifecycle.Interrupts{})
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "boot.listen")

	cmd, _, log := startServer(t, writeFile(t, dir, "server.yaml", `{`+settings+`}`))
	defer func() { _ = cmd.Process.Kill() }()
	require.Eventually(t, func() bool {
		resp, err := http.Get("http://" + address + "/boot/ipxe")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	}, time.Minute, 10*time.Millisecond)

	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	<-log
	require.NoError(t, cmd.Wait())
}

func TestConfigIsReadAsItsAuthorSeesIt(t *testing.T) {
	const file = "site: ~/site.yaml\nlisten: 127.0.0.1:80\ntokens: {issuers: [i], audience: a, keys: k}\n"
	t.Setenv("HOME", "/home/ops")

	c, err := loadConfig(writeFile(t, t.TempDir(), "server.yaml", "\ufeff"+file+"---\n"))

	require.NoError(t, err)
	require.Equal(t, "/home/ops/site.yaml", c.Site)

	for more, want := range map[string]string{
		"---\nbasePath: /a":      "second YAML document",
		"globalData: {a: ! b}":   "quotes",
		"docs: $HOME/docs.rpm\n": "not expanded",
	} {
		t.Run(more, func(t *testing.T) {
			_, err := loadConfig(writeFile(t, t.TempDir(), "server.yaml", file+more))

			require.ErrorContains(t, err, want)
		})
	}
}
