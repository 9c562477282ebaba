package site

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Secret locates a credential in a Kubernetes Secret. The kubeconfig needs RBAC permission to get
// that Secret; see [kube.NewSecretCredentials].
type Secret struct {
	Namespace   string `json:"namespace"`
	Name        string `json:"name"`
	UsernameKey string `json:"usernameKey,omitempty"` // key in its data. Default: username
	PasswordKey string `json:"passwordKey,omitempty"` // key in its data. Default: password
	Username    string `json:"username,omitempty"`    // instead of usernameKey, if the Secret has none
}

// Vault has the credentials of the BMCs: see [csm.NewVault]. Without Role and Token, Vault's
// token is the password of the credential "vault".
type Vault struct {
	URL   string `json:"url"`             // such as http://cray-vault.vault:8200
	Path  string `json:"path,omitempty"`  // in a key-value store of version 1. Default: secret/hms-creds
	Token string `json:"token,omitempty"` // file with a token of Vault, such as that of a Vault agent
	Role  string `json:"role,omitempty"`  // for the Kubernetes auth method
	Mount string `json:"mount,omitempty"` // with role: path of the auth method. Default: kubernetes
	JWT   string `json:"jwt,omitempty"`   // with role: file with a service account's token. Default: the pod's
}

// vaultTokenPattern matches Vault's service and batch tokens, in the forms before and since 1.10.
var vaultTokenPattern = regexp.MustCompile(`^(hv)?[sb]\.[\w-]{24,}(\.\w+)?$`)

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return false
	}
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	return isHTTP && u.Host != ""
}

// validateCredentialSources validates the credential sources and checks that every required
// credential has one.
func (f *File) validateCredentialSources(wrong *fieldErrors) {
	for _, name := range slices.Sorted(maps.Keys(f.Secrets)) {
		switch s := f.Secrets[name]; {
		case s.Namespace == "" || s.Name == "":
			wrong.add("secrets.%s needs a namespace and a name, such as {namespace: default, name: login}", name)
		case s.Username != "" && s.UsernameKey != "":
			wrong.add("secrets.%s: set username or usernameKey, not both", name)
		}
	}

	switch v := f.Vault; {
	case v == nil:
	case !isHTTPURL(v.URL):
		wrong.add("vault.url must be a URL, such as http://cray-vault.vault:8200")
	case vaultTokenPattern.MatchString(v.Token): // errors about the file would quote it
		wrong.add("vault.token seems to be a token: give the path of a file that contains it, such as vault-token")
	case v.Role != "" && v.Token != "":
		wrong.add("vault needs either role, for a service account, or token, a file")
	case v.JWT != "" && v.Role == "":
		wrong.add("vault.jwt is used only with vault.role: remove it")
	case v.Mount != "" && v.Role == "":
		wrong.add("vault.mount is used only with vault.role: remove it")
	}
	if f.SCSD && f.Gateway == "" {
		wrong.add("scsd needs the API gateway: set gateway to a URL such as https://api-gw.example")
	}
	if f.Credentials != "" {
		return
	}

	hasSecureEtcd := slices.ContainsFunc(f.Etcd, func(u string) bool { return strings.HasPrefix(u, "https://") })
	for _, c := range []struct {
		name, user string
		needed     bool
	}{
		{"token", "gateway", f.Gateway != ""},
		{"s3", "s3", f.S3 != nil && f.S3.RoleARN == ""},
		{"age", "encrypt", f.Encrypt != nil},
		{"vault", "vault without role and token", f.Vault != nil && f.Vault.Role+f.Vault.Token == ""},
		{f.SSH.Credential, "ssh.credential", f.SSH.Credential != "" && !isPEM(f.SSH.Credential)},
		{etcdv3.ClientCredential, "etcd", hasSecureEtcd},
		{etcdv3.CACredential, "etcd", hasSecureEtcd},
	} {
		if _, listed := f.Secrets[c.name]; c.needed && !listed {
			wrong.add("credentials is missing: %s needs the credential %q in a JSON file, or in secrets",
				c.user, c.name)
		}
	}
	hasBMCSecret := slices.ContainsFunc(slices.Collect(maps.Keys(f.Secrets)), func(name string) bool {
		return strings.HasPrefix(name, "bmc/")
	})
	if f.hasBMCs() && f.Vault == nil && !f.SCSD && !hasBMCSecret {
		wrong.add("credentials is missing: BMCs need a JSON file, secrets, vault or scsd")
	}
}

// newCredentialsAndTokens returns the combined credential sources, or nil if there are none, and
// the gateway's token source. Credentials fetched over the network are cached for a minute.
func (f *File) newCredentialsAndTokens(
	api kube.Objects, client *http.Client,
) (lifecycle.Credentials, lifecycle.TokenSource) {
	var chain csm.Chain
	if f.Credentials != "" {
		chain = append(chain, lifecycle.NewCredentialsFile(f.Credentials))
	}
	if len(f.Secrets) > 0 {
		refs := map[string]kube.SecretRef{}
		for name, s := range f.Secrets {
			refs[name] = kube.SecretRef{
				Namespace: s.Namespace, Name: s.Name, Username: s.UsernameKey, Password: s.PasswordKey,
				User: s.Username,
			}
		}
		chain = append(chain, csm.NewCache(kube.NewSecretCredentials(api, refs), 0))
	}

	own := chainCredentialSources(chain)
	tokens := csm.NewTokens(csm.TokensConfig{Gateway: f.Gateway, HTTP: client, Credentials: own, Name: "token"})
	if v := f.Vault; v != nil {
		vault := csm.NewVault(csm.VaultConfig{
			URL: v.URL, HTTP: client, Path: v.Path, Tokens: v.newTokenSource(own, client),
		})
		chain = append(chain, csm.NewCache(vault, 0))
	}
	if f.SCSD {
		chain = append(chain, csm.NewCache(csm.NewSCSD(csm.Config{Gateway: f.Gateway, HTTP: client, Tokens: tokens}),
			0))
	}
	return chainCredentialSources(chain), tokens
}

// newTokenSource returns the source of Vault's tokens.
func (v *Vault) newTokenSource(secrets lifecycle.Credentials, client *http.Client) lifecycle.TokenSource {
	switch {
	case v.Token != "":
		return lifecycle.NewTokenFile(v.Token)
	case v.Role != "":
		jwt := lifecycle.NewTokenFile(cmp.Or(v.JWT, csm.ServiceAccountToken))
		return csm.NewVaultLogin(csm.VaultLoginConfig{URL: v.URL, HTTP: client, Mount: v.Mount, Role: v.Role, JWT: jwt})
	}
	return vaultToken{secrets}
}

// vaultToken takes Vault's token from the credential "vault".
type vaultToken struct{ secrets lifecycle.Credentials }

// Token implements [lifecycle.TokenSource].
func (v vaultToken) Token(ctx context.Context, fresh bool) (lifecycle.Secret, error) {
	if cache, ok := v.secrets.(lifecycle.Invalidator); ok && fresh {
		cache.Invalidate("vault")
	}
	c, err := v.secrets.Credential(ctx, "vault")
	return c.Password, err
}

// chainCredentialSources combines the sources and returns nil if there are none. A single source
// is returned unwrapped, because its errors are shorter than a chain's.
func chainCredentialSources(chain csm.Chain) lifecycle.Credentials {
	switch len(chain) {
	case 0:
		return nil
	case 1:
		return chain[0]
	}
	return chain
}
