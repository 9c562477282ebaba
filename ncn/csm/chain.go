package csm

import (
	"context"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Chain is a [lifecycle.Credentials] that tries several sources in order and returns the first
// credential it finds:
//
//	creds := csm.Chain{lifecycle.NewCredentialsFile(path), csm.NewVault(…), csm.NewSCSD(cfg)}
//
// A Chain tries the next source only after NotFound. Any other error ends the search, because an
// outdated secret from another source could lock the account. A Chain is safe for concurrent use.
type Chain []lifecycle.Credentials

var (
	_ lifecycle.Credentials = Chain(nil)
	_ lifecycle.Invalidator = Chain(nil)
)

// Credential returns the named credential from the first source that has it. If no source does, it
// returns a NotFound error that includes each source's error. An empty chain or a nil source is
// Invalid. Other errors come from the sources.
func (c Chain) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	cred, err := c.lookupCredential(ctx, name)
	return cred, lifecycle.Wrap(err, "")
}

func (c Chain) lookupCredential(ctx context.Context, name string) (none lifecycle.Credential, err error) {
	if len(c) == 0 {
		return none, lifecycle.Invalid.Errorf("the chain has no source: add one")
	}

	var reasons []string
	for i, source := range c {
		if source == nil {
			return none, lifecycle.Invalid.Errorf("source %d of %d is nil: correct the configuration", i+1, len(c))
		}
		cred, err := source.Credential(ctx, name)
		if lifecycle.KindOf(err) != lifecycle.NotFound {
			return cred, err
		}
		reasons = append(reasons, fmt.Sprintf("%d. %v", i+1, err))
	}
	return none, lifecycle.NotFound.Errorf("none of %d sources has %.100q; store it in one of them: %s", len(c), name,
		strings.Join(reasons, "; "))
}

// Invalidate removes the credential from every source that caches credentials.
func (c Chain) Invalidate(name string) {
	for _, source := range c {
		if invalidator, ok := source.(lifecycle.Invalidator); ok {
			invalidator.Invalidate(name)
		}
	}
}
