package ipmi_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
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
	setUp := func(t *testing.T) (*bmcFixture, *cachingCredentials) {
		cache := &cachingCredentials{cached: map[string]lifecycle.Credential{}}
		f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Credentials: cache})
		cache.source = f.vault
		return f, cache
	}

	t.Run("stale at the first login", func(t *testing.T) {
		f, cache := setUp(t)
		cache.cached["bmc/"+bmcName] = lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}

		synctest.Test(t, func(t *testing.T) {
			_, err := f.ctl.State(t.Context(), f.bmc)

			require.NoError(t, err)
			require.Equal(t, []string{"bmc/" + bmcName}, cache.invalidated)
			require.Equal(t, 1, f.vault.lookups)
		})
	})

	t.Run("rotated after a login", func(t *testing.T) {
		f, cache := setUp(t)
		rotate := f.prepareRotation(t, "canary-new")

		synctest.Test(t, func(t *testing.T) {
			_, err := f.ctl.State(t.Context(), f.bmc)
			require.NoError(t, err)
			f.vault.lookups = 0
			rotate()

			_, err = f.ctl.State(t.Context(), f.bmc)

			require.NoError(t, err)
			require.Equal(t, []string{"bmc/" + bmcName}, cache.invalidated)
			require.Equal(t, 1, f.vault.lookups)
		})
	})
}

// prepareRotation starts a second BMC with a new password. rotate gives it the address of the first
// BMC, and stores the password in the vault.
func (f *bmcFixture) prepareRotation(t *testing.T, password string) (rotate func()) {
	t.Helper()
	cred := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret(password)}
	second := startBMC(t, fakebmc.Config{Backend: f.machine, Username: user, Password: cred.Password})
	return func() {
		f.net.bmcs[bmcAddr] = second
		f.vault.respond = func(int) (lifecycle.Credential, error) { return cred, nil }
	}
}

// When the vault has no newer password, the Controller does not log in a second time.
func TestUnchangedPasswordIsNotRetried(t *testing.T) {
	cache := &cachingCredentials{cached: map[string]lifecycle.Credential{}}
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Credentials: cache})
	setups := f.countSessionSetups()
	cache.source = f.vault
	f.vault.respond = func(int) (lifecycle.Credential, error) {
		return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-wrong")}, nil
	}

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)

		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 2, f.vault.lookups)
		require.EqualValues(t, 1, setups.Load(), "more attempts may lock the user out")
	})
}
