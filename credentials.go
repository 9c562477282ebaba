package lifecycle

import "context"

// Credential is a user name and its secret.
type Credential struct {
	Username string
	Password Secret
}

// Credentials looks up secrets by name, such as "bmc/x3000c0s7b0" or "token". Secrets may rotate
// during a run, so adapters repeat the lookup after a secret is rejected. An unknown name is a
// [NotFound] error. Implementations are safe for concurrent use.
type Credentials interface {
	Credential(ctx context.Context, name string) (Credential, error)
}

// StaticCredentials implements [Credentials] with a fixed map.
type StaticCredentials map[string]Credential

// Credential returns the named credential, or a [NotFound] error.
func (c StaticCredentials) Credential(_ context.Context, name string) (Credential, error) {
	found, ok := c[name]
	if !ok {
		return found, NotFound.Errorf("there is no credential %q: add it", name)
	}
	return found, nil
}

// Invalidator is an optional interface of a [Credentials] that caches secrets. After a secret is
// rejected, call Invalidate with its name, so that the next Credential call reads the secret again.
// Invalidate ignores names that are not cached, does no I/O, and is safe for concurrent use. If a
// wrapper does not forward Invalidate, a rotated secret is used only once the cached one expires.
type Invalidator interface {
	Invalidate(name string)
}

// TokenSource supplies bearer tokens. Token may return a cached token that is still valid. If fresh
// is true, the server has rejected the last token, and Token must fetch a new one. Implementations
// are safe for concurrent use.
type TokenSource interface {
	Token(ctx context.Context, fresh bool) (Secret, error)
}
