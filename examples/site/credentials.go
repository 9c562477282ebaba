package site

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Secret locates a credential in a Kubernetes Secret. The kubeconfig needs the right to get that
// Secret: see [kube.SecretCredentials].
type Secret struct {
	Namespace   string `json:"namespace"`
	Name        string `json:"name"`
	UsernameKey string `json:"usernameKey,omitempty"` // key in its data. Default: username
	PasswordKey string `json:"passwordKey,omitempty"` // key in its data. Default: password
	Username    string `json:"username,omitempty"`    // instead of usernameKey, if the Secret has none
}

// Vault has the credentials of the BMCs: see [csm.Vault]. Set either Role or Token.
type Vault struct {
	URL   string `json:"url"`             // such as http://cray-vault.vault:8200
	Path  string `json:"path,omitempty"`  // in a key-value store of version 1. Default: secret/hms-creds
	Token string `json:"token,omitempty"` // file with a token of Vault, such as that of a Vault agent
	Role  string `json:"role,omitempty"`  // for the Kubernetes auth method
	JWT   string `json:"jwt,omitempty"`   // with role: file with a service account's token. Default: the pod's
}

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// checkCredentials checks the sources of credentials, and that each user of one has a source.
func (f *File) checkCredentials(wrong *faults) {
	for _, name := range slices.Sorted(maps.Keys(f.Secrets)) {
		switch s := f.Secrets[name]; {
		case s.Namespace == "" || s.Name == "":
			wrong.add("secrets.%s needs the namespace and the name of a Secret", name)
		case s.Username != "" && s.UsernameKey != "":
			wrong.add("secrets.%s: set username or usernameKey, not both", name)
		}
	}
	switch v := f.Vault; {
	case v == nil:
	case !isHTTPURL(v.URL):
		wrong.add("vault.url is missing or malformed: want a URL such as http://cray-vault.vault:8200")
	case (v.Role == "") == (v.Token == ""):
		wrong.add("vault needs either role, for a service account, or token, a file")
	case v.JWT != "" && v.Role == "":
		wrong.add("vault.jwt is used only with vault.role: remove it")
	}
	if f.SCSD && f.Gateway == "" {
		wrong.add("gateway is missing: scsd needs the base URL of the API gateway")
	}
	if f.Credentials != "" {
		return
	}
	for _, c := range []struct {
		name, user string
		needed     bool
	}{{"token", "gateway", f.Gateway != ""}, {"s3", "s3", f.S3 != nil}, {"age", "encrypt", f.Encrypt != nil}} {
		if _, listed := f.Secrets[c.name]; c.needed && !listed {
			wrong.add("credentials is missing: %s needs the credential %q in a JSON file, or in secrets", c.user, c.name)
		}
	}
	hasBMCSecret := slices.ContainsFunc(slices.Collect(maps.Keys(f.Secrets)), func(name string) bool {
		return strings.HasPrefix(name, "bmc/")
	})
	if f.hasBMCs() && f.Vault == nil && !f.SCSD && !hasBMCSecret {
		wrong.add("credentials is missing: BMCs need a JSON file, secrets, vault or scsd")
	}
}

// newCredentials returns the sources of credentials as one, or nil if there are none, and the
// tokens for the gateway.
func (f *File) newCredentials(api kube.Objects) (lifecycle.Credentials, lifecycle.TokenSource) {
	var chain csm.Chain
	if f.Credentials != "" {
		chain = append(chain, csm.NewCredentialsFile(f.Credentials))
	}
	if len(f.Secrets) > 0 {
		refs := map[string]kube.SecretRef{}
		for name, s := range f.Secrets {
			refs[name] = kube.SecretRef{
				Namespace: s.Namespace, Name: s.Name, Username: s.UsernameKey, Password: s.PasswordKey, User: s.Username,
			}
		}
		chain = append(chain, kube.NewSecretCredentials(api, refs))
	}
	tokens := csm.NewTokens(csm.TokensConfig{Gateway: f.Gateway, Credentials: joinSources(chain), Name: "token"})
	if v := f.Vault; v != nil {
		var login lifecycle.TokenSource = csm.NewTokenFile(v.Token)
		if v.Role != "" {
			jwt := csm.NewTokenFile(cmp.Or(v.JWT, csm.ServiceAccountToken))
			login = csm.NewVaultLogin(csm.VaultLoginConfig{URL: v.URL, Role: v.Role, JWT: jwt})
		}
		chain = append(chain, csm.NewVault(csm.VaultConfig{URL: v.URL, Path: v.Path, Tokens: login}))
	}
	if f.SCSD {
		chain = append(chain, csm.NewSCSD(csm.Config{Gateway: f.Gateway, Tokens: tokens}))
	}
	return joinSources(chain), tokens
}

// joinSources returns nil for no source, and a single source as it is, for its shorter errors.
func joinSources(chain csm.Chain) lifecycle.Credentials {
	switch len(chain) {
	case 0:
		return nil
	case 1:
		return chain[0]
	}
	return chain
}
