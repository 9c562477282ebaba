package fakekube

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"

	"github.com/ncnkit/lifecycle"
)

// Kubeconfig returns a kubeconfig with which kubectl and client-go can reach the server at url. The
// server's certificate must be one of signers, or signed by one of them. The configuration has one
// cluster, one user and one context, all named "fake". The text is JSON, which is also YAML, and
// contains the token: write it with mode 0600.
//
// Client-go ignores the token in a kubeconfig unless url is https. With httptest:
//
//	server := httptest.NewTLSServer(handler)
//	fakekube.Kubeconfig(server.URL, token, server.Certificate())
func Kubeconfig(url string, token lifecycle.Secret, signers ...*x509.Certificate) []byte {
	cluster := map[string]any{"server": url}
	if len(signers) > 0 {
		var ca []byte
		for _, c := range signers {
			ca = append(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
		}
		cluster["certificate-authority-data"] = ca
	}

	user := map[string]string{}
	if !token.IsZero() {
		user["token"] = token.Reveal()
	}

	b, _ := json.MarshalIndent(map[string]any{
		"apiVersion": "v1", "kind": "Config", "current-context": "fake",
		"clusters": []any{map[string]any{"name": "fake", "cluster": cluster}},
		"users":    []any{map[string]any{"name": "fake", "user": user}},
		"contexts": []any{
			map[string]any{
				"name": "fake", "context": map[string]string{"cluster": "fake", "user": "fake", "namespace": "default"},
			},
		},
	}, "", "  ")
	return append(b, '\n')
}
