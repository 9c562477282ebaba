package kubeclient

import (
	"os"
	"regexp"

	// The providers of kubectl: oidc, and stubs for gcp and azure that name their replacements.
	_ "k8s.io/client-go/plugin/pkg/client/auth"
	"k8s.io/client-go/tools/clientcmd"
)

// oidcLoginExpired matches the errors of client-go's oidc provider that only a new login can fix.
// They have no type (plugin/pkg/client/auth/oidc/oidc.go).
var oidcLoginExpired = regexp.MustCompile(
	`cannot refresh without refresh-token|failed to refresh token: .*invalid_grant`)

// tokenSaver writes refreshed tokens to a user of a kubeconfig, because an issuer may accept each
// refresh token only once. client-go's own persister would lose them if it could not create a lock
// file, for example in a read-only directory, or after a killed kubectl has left one behind.
type tokenSaver struct{ kubeconfig, user string }

// Persist implements rest.AuthProviderConfigPersister.
func (s tokenSaver) Persist(settings map[string]string) error {
	file, err := clientcmd.LoadFromFile(s.kubeconfig)
	if err != nil {
		return err
	}
	user := file.AuthInfos[s.user]
	if user == nil || user.AuthProvider == nil {
		return nil // The user has been removed. As in kubectl, the tokens stay in memory.
	}

	user.AuthProvider.Config = settings
	return clientcmd.WriteToFile(*file, s.kubeconfig)
}

func isWritable(path string) bool {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return false
	}
	return file.Close() == nil
}
