package sitefile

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
func (f *File) validateCredentialSources(errs *fieldErrors) {
	for _, name := range slices.Sorted(maps.Keys(f.Secrets)) {
		switch s := f.Secrets[name]; {
		case s.Namespace == "" || s.Name == "":
			errs.add("secrets.%s needs a namespace and a name, such as {namespace: default, name: login}", name)
		case s.Username != "" && s.UsernameKey != "":
			errs.add("secrets.%s: set username or usernameKey, not both", name)
		}
	}

	switch v := f.Vault; {
	case v == nil:
	case !isHTTPURL(v.URL):
		errs.add("vault.url must be a URL, such as http://cray-vault.vault:8200")
	case vaultTokenPattern.MatchString(v.Token): // errors about the file would quote it
		errs.add("vault.token seems to be a token: give the path of a file that contains it, such as vault-token")
	case v.Role != "" && v.Token != "":
		errs.add("vault needs either role, for a service account, or token, a file")
	case v.JWT != "" && v.Role == "":
		errs.add("vault.jwt is used only with vault.role: remove it")
	case v.Mount != "" && v.Role == "":
		errs.add("vault.mount is used only with vault.role: remove it")
	}
	if f.SCSD && f.Gateway == "" {
		errs.add("scsd needs the API gateway: set gateway to a URL such as https://api-gw.example")
	}
	if f.Credentials == "" { // a file could contain any credential
		f.validateRequiredCredentials(errs)
	}
}

// validateRequiredCredentials checks that a site without a credentials file has another source for
// each credential that it needs.
func (f *File) validateRequiredCredentials(errs *fieldErrors) {
	hasSecureEtcd := slices.ContainsFunc(f.Etcd, func(u string) bool { return strings.HasPrefix(u, "https://") })
	credentials := []struct {
		name, neededBy string
		needed         bool
	}{
		{"token", "gateway", f.Gateway != ""},
		{"s3", "s3", f.S3 != nil && f.S3.RoleARN == ""},
		{"age", "encrypt", f.Encrypt != nil},
		{"vault", "vault without role and token", f.Vault != nil && f.Vault.Role+f.Vault.Token == ""},
		{f.SSH.Credential, "ssh.credential", f.SSH.Credential != "" && !isPEM(f.SSH.Credential)},
		{etcdv3.ClientCredential, "etcd", hasSecureEtcd},
		{etcdv3.CACredential, "etcd", hasSecureEtcd},
	}
	for _, c := range credentials {
		if _, listed := f.Secrets[c.name]; c.needed && !listed {
			errs.add("credentials is missing: %s needs the credential %q in a JSON file, or in secrets",
				c.neededBy, c.name)
		}
	}

	hasBMCSecret := slices.ContainsFunc(slices.Collect(maps.Keys(f.Secrets)), func(name string) bool {
		return strings.HasPrefix(name, "bmc/")
	})
	if f.hasBMCs() && f.Vault == nil && !f.SCSD && !hasBMCSecret {
		errs.add("credentials is missing: BMCs need a JSON file, secrets, vault or scsd")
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

	// The logins to the gateway and to Vault can use only the sources above.
	logins := chainCredentialSources(chain)
	tokens := csm.NewTokens(csm.TokensConfig{Gateway: f.Gateway, HTTP: client, Credentials: logins, Name: "token"})
	if v := f.Vault; v != nil {
		vault := csm.NewVault(csm.VaultConfig{
			URL: v.URL, HTTP: client, Path: v.Path, Tokens: v.newTokenSource(logins, client),
		})
		chain = append(chain, csm.NewCache(vault, 0))
	}
	if f.SCSD {
		scsd := csm.NewSCSD(csm.Config{Gateway: f.Gateway, HTTP: client, Tokens: tokens})
		chain = append(chain, csm.NewCache(scsd, 0))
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
