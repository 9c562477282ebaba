package redfish_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power/powertest"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// cachingCredentials caches the responses of a source until they are invalidated.
type cachingCredentials struct {
	source lifecycle.Credentials

	mu          sync.Mutex
	cached      map[string]lifecycle.Credential
	invalidated []string
}

func (c *cachingCredentials) Credential(ctx context.Context, name string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cred, ok := c.cached[name]; ok {
		return cred, nil
	}
	cred, err := c.source.Credential(ctx, name)
	if err == nil {
		c.cached[name] = cred
	}
	return cred, err
}

func (c *cachingCredentials) Invalidate(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.invalidated = append(c.invalidated, name)
	delete(c.cached, name)
}

// When a cache in front of the vault returns an old password, the Controller clears it and gets the
// new password.
func TestStalePasswordIsInvalidated(t *testing.T) {
	tests := map[string]func(*testing.T, *bmcFixture, *cachingCredentials){
		"stale at the first login": func(_ *testing.T, _ *bmcFixture, cache *cachingCredentials) {
			old := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}
			cache.cached["bmc/"+bmcName] = old
		},
		"rotated after a login": func(t *testing.T, f *bmcFixture, _ *cachingCredentials) {
			_, err := f.ctl.State(t.Context(), f.bmc)
			require.NoError(t, err)
			f.vault.lookups = 0

			rotated := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-new")}
			f.vault.respond = func(int) (lifecycle.Credential, error) { return rotated, nil }
			f.srv.SetPassword(rotated.Password)
		},
	}
	for when, makeCacheStale := range tests {
		runInBubble(t, when, func(t *testing.T) {
			cache := &cachingCredentials{cached: map[string]lifecycle.Credential{}}
			f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{},
				func(c *redfish.Config) { c.Credentials = cache })
			cache.source = f.vault
			makeCacheStale(t, f, cache)

			_, err := f.ctl.State(t.Context(), f.bmc)

			require.NoError(t, err)
			require.Equal(t, []string{"bmc/" + bmcName}, cache.invalidated)
			require.Equal(t, 1, f.vault.lookups)
		})
	}
}

// When the vault has no newer password, the Controller does not log in a second time.
func TestUnchangedPasswordIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := &cachingCredentials{cached: map[string]lifecycle.Credential{}}
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{},
			func(c *redfish.Config) { c.Credentials = cache })
		cache.source = f.vault
		f.vault.respond = func(int) (lifecycle.Credential, error) {
			return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-wrong")}, nil
		}

		_, err := f.ctl.State(t.Context(), f.bmc)

		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 2, f.vault.lookups)
		require.Equal(t, 1, f.count401s(), "more attempts may lock the user out")
	})
}

// The cache is also cleared for BMCs that only support sessions.
func TestStalePasswordIsInvalidatedWithSessionAuth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache := &cachingCredentials{cached: map[string]lifecycle.Credential{}}
		f := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{SessionOnly: true},
			func(c *redfish.Config) { c.Credentials = cache })
		cache.source = f.vault
		cache.cached["bmc/"+bmcName] = lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}

		_, err := f.ctl.State(t.Context(), f.bmc)

		require.NoError(t, err, "invalidated: %v", cache.invalidated)
	})
}
