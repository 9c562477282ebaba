package bmcpeer

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// CachedCredential caches the credential of a BMC for as long as the BMC accepts it.
type CachedCredential struct {
	lifecycle.Credential

	source    lifecycle.Credentials
	check     Check
	name      string
	valid     bool
	wasCached bool // at the last Load
	accepted  bool // the BMC has accepted the credential, and not rejected it since
}

// Check returns an error if the protocol cannot carry a credential.
type Check func(name string, c lifecycle.Credential) error

// Load begins an operation by looking up the credential "bmc/<name>", unless it is cached. Errors:
// Invalid for an error of check, and those of the source.
func (cc *CachedCredential) Load(
	ctx context.Context, source lifecycle.Credentials, bmc power.BMC, check Check,
) error {
	name := "bmc/" + bmc.String()
	cc.wasCached = cc.valid && cc.name == name
	if cc.wasCached {
		return nil
	}

	*cc = CachedCredential{source: source, check: check, name: name}
	return lifecycle.Wrap(cc.fetchCredential(ctx), bmc.String())
}

func (cc *CachedCredential) fetchCredential(ctx context.Context) error {
	c, err := cc.source.Credential(ctx, cc.name)
	if err != nil {
		kind := lifecycle.KindOf(err)
		if kind == lifecycle.Internal || kind == lifecycle.Timeout || kind == lifecycle.Unknown {
			kind = lifecycle.Unavailable // nothing has been sent to the BMC
		}
		return kind.Errorf("get the credential %s: %w", cc.name, err)
	}
	if err := cc.check(cc.name, c); err != nil {
		return lifecycle.Invalid.Errorf("%w", err)
	}

	cc.Credential = c
	cc.valid = true
	return nil
}

// MarkAccepted records that the BMC has accepted the credential, which therefore stays cached.
func (cc *CachedCredential) MarkAccepted() { cc.valid, cc.accepted = true, true }

// WasAccepted reports whether MarkAccepted was called for this credential since the last
// RefetchAfterRejection.
func (cc *CachedCredential) WasAccepted() bool { return cc.accepted }

// Invalidate keeps later operations from using a rejected credential.
func (cc *CachedCredential) Invalidate() { cc.valid = false }

// RefetchAfterRejection drops a rejected credential, and reports whether the source has a different
// one. Sending the same credential again could lock the user out. A credential that this operation
// has already looked up is looked up again only if the source is a cache.
func (cc *CachedCredential) RefetchAfterRejection(ctx context.Context) bool {
	refused := cc.Credential
	cc.accepted = false

	cache, isCache := cc.source.(lifecycle.Invalidator)
	if isCache {
		cache.Invalidate(cc.name)
	}

	mayBeStale := cc.wasCached || isCache
	cc.valid = mayBeStale && cc.fetchCredential(ctx) == nil && cc.Credential != refused
	return cc.valid
}
