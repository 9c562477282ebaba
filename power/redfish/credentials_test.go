package redfish_test

import (
	"context"
	"net/http"
	"slices"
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

	mu     sync.Mutex
	kept   map[string]lifecycle.Credential
	forgot []string
}

func (c *cachingCredentials) Credential(ctx context.Context, what string) (lifecycle.Credential, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if cred, ok := c.kept[what]; ok {
		return cred, nil
	}
	cred, err := c.source.Credential(ctx, what)
	if err == nil {
		c.kept[what] = cred
	}
	return cred, err
}

func (c *cachingCredentials) Invalidate(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forgot = append(c.forgot, what)
	delete(c.kept, what)
}

// When a cache in front of the vault returns an old password, the Controller clears it and gets the
// new password.
func TestStalePasswordIsInvalidated(t *testing.T) {
	for when, first := range map[string]bool{"at first": true, "later": false} {
		runInBubble(t, when, func(t *testing.T) {
			m := &cachingCredentials{kept: map[string]lifecycle.Credential{}}
			r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{},
				func(c *redfish.Config) { c.Credentials = m })
			m.source = r.vault
			old := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}
			if !first {
				_, err := r.ctl.State(t.Context(), r.bmc)
				require.NoError(t, err)
				r.vault.asked = 0
				old = m.kept["bmc/"+name]
				r.vault.respond = func(int) (lifecycle.Credential, error) {
					return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-new")}, nil
				}
				r.srv.SetPassword(lifecycle.NewSecret("canary-new"))
			}
			m.kept["bmc/"+name] = old
			_, err := r.ctl.State(t.Context(), r.bmc)
			require.NoError(t, err)
			require.Equal(t, []string{"bmc/" + name}, m.forgot)
			require.Equal(t, 1, r.vault.asked)
		})
	}
}

// When the vault has no newer password, the Controller does not log in a second time.
func TestUnchangedPasswordIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &cachingCredentials{kept: map[string]lifecycle.Credential{}}
		r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{},
			func(c *redfish.Config) { c.Credentials = m })
		m.source = r.vault
		r.vault.respond = func(int) (lifecycle.Credential, error) {
			return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-wrong")}, nil
		}
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 2, r.vault.asked)
		refused := slices.DeleteFunc(r.requestsWithMethod("GET"), func(e redfishserver.Event) bool {
			return e.Status != http.StatusUnauthorized
		})
		require.Len(t, refused, 1, "more may lock the user out")
	})
}

// The cache is also cleared for BMCs that only support sessions.
func TestStalePasswordIsInvalidatedWithSessionAuth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &cachingCredentials{kept: map[string]lifecycle.Credential{}}
		r := newBMCFixture(t, &powertest.Machine{}, redfishserver.Personality{SessionOnly: true},
			func(c *redfish.Config) { c.Credentials = m })
		m.source = r.vault
		m.kept["bmc/"+name] = lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err, "forgot %v", m.forgot)
	})
}
