package kube

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"

	"github.com/ncnkit/lifecycle"
)

// SecretRef locates a credential in a Secret.
type SecretRef struct {
	Namespace, Name string // namespace and name of the Secret

	// Password and Username are keys in the Secret's data. They default to "password" and
	// "username", as in a Secret of type kubernetes.io/basic-auth.
	Password, Username string
	// User is a literal user name, for a Secret that contains none. If it is set, Username is
	// ignored.
	User string
}

// secretCredentials is the implementation that [NewSecretCredentials] returns.
type secretCredentials struct {
	api  Objects
	refs map[string]SecretRef
}

var _ lifecycle.Credentials = (*secretCredentials)(nil)

// NewSecretCredentials returns Credentials that are read from the Kubernetes Secrets in refs. It
// does no I/O itself:
//
//	creds := kube.NewSecretCredentials(api, map[string]kube.SecretRef{
//		"admin-client": {Namespace: "default", Name: "admin-client-auth", Username: "client-id", Password: "client-secret"},
//	})
//
// Every Credential call reads the Secret, so a rotated password takes effect immediately. Values
// are not trimmed: a trailing newline is part of the password.
//
// Errors: NotFound for an unknown name, a missing Secret or a missing key; Denied without RBAC
// permission to read the Secret; Invalid for malformed data, a nil api, or a reference without a
// namespace or name; and any error from the API.
//
// The ClusterRole in package kube/kubeclient does not allow reading Secrets, because that would
// cover every Secret in the cluster. Instead, grant access to the individual Secrets with a Role in
// each of their namespaces:
//
//	kind: Role
//	apiVersion: rbac.authorization.k8s.io/v1
//	metadata: {name: lifecycle-credentials, namespace: default}
//	rules: [{apiGroups: [""], resources: [secrets], resourceNames: [admin-client-auth], verbs: [get]}]
func NewSecretCredentials(api Objects, refs map[string]SecretRef) lifecycle.Credentials {
	return &secretCredentials{api: api, refs: maps.Clone(refs)}
}

// Credential returns the named credential.
func (s *secretCredentials) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	cred, err := s.readCredential(ctx, name)
	return cred, lifecycle.Wrap(err, "")
}

func (s *secretCredentials) readCredential(ctx context.Context, name string) (none lifecycle.Credential, err error) {
	ref, ok := s.refs[name]
	switch {
	case s.api == nil:
		return none, lifecycle.Invalid.Errorf(
			"no Kubernetes client (kube.Objects is nil): create one with kubeclient.New")
	case !ok:
		return none, lifecycle.NotFound.Errorf("no Secret is configured for the credential %.100q: add a SecretRef",
			name)
	case ref.Namespace == "" || ref.Name == "":
		return none, lifecycle.Invalid.Errorf(
			"the reference for %.100q is missing the namespace or the name of its Secret: correct it", name)
	}

	list, err := s.api.Objects(ctx, ObjectQuery{
		Version: "v1", Resource: "secrets", Namespace: ref.Namespace, Name: ref.Name,
	})
	if lifecycle.KindOf(err) == lifecycle.Denied {
		return none, lifecycle.Denied.Errorf("no RBAC permission to read the Secret %s/%s; grant get on that "+
			"resourceName with a Role in its namespace: %w", ref.Namespace, ref.Name, err)
	}
	if err != nil {
		return none, err
	}
	if len(list) != 1 || list[0].Namespace != ref.Namespace || list[0].Name != ref.Name {
		return none, lifecycle.Internal.Errorf("the API returned the wrong object, or several, for the Secret %s/%s: "+
			"check for a proxy in front of the API server", ref.Namespace, ref.Name)
	}
	return ref.decodeCredential(list[0].JSON)
}

// decodeCredential decodes the credential in a Secret (v1, "data"). Errors never contain the data.
func (r SecretRef) decodeCredential(text []byte) (none lifecycle.Credential, err error) {
	var secret struct {
		Data map[string]string `json:"data"`
	}
	if json.Unmarshal(text, &secret) != nil {
		return none, lifecycle.Invalid.Errorf("the response for the Secret %s/%s is malformed: check for a proxy in "+
			"front of the API server", r.Namespace, r.Name)
	}

	value := func(key, defaultKey string) (string, error) {
		if key == "" {
			key = defaultKey
		}
		plain, err := base64.StdEncoding.DecodeString(secret.Data[key])
		switch {
		case err != nil:
			return "", lifecycle.Invalid.Errorf(
				"the key %q of the Secret %s/%s is not valid base64: write the Secret again", key, r.Namespace, r.Name)
		case len(plain) == 0:
			return "", lifecycle.NotFound.Errorf("the Secret %s/%s has no key %q: add it, or name another key",
				r.Namespace, r.Name, key)
		}
		return string(plain), nil
	}

	user := r.User
	if user == "" {
		if user, err = value(r.Username, "username"); err != nil {
			return none, err
		}
	}
	password, err := value(r.Password, "password")
	if err != nil {
		return none, err
	}
	return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}, nil
}
