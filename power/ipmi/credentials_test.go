package ipmi_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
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
		t.Run(when, func(t *testing.T) {
			m := &cachingCredentials{kept: map[string]lifecycle.Credential{}}
			r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Credentials: m})
			m.source = r.vault
			rotate := r.prepareRotation(t, "canary-new")
			synctest.Test(t, func(t *testing.T) {
				old := lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-old")}
				if !first {
					_, err := r.ctl.State(t.Context(), r.bmc)
					require.NoError(t, err)
					r.vault.asked = 0
					old = m.kept["bmc/"+name]
					rotate()
				}
				m.kept["bmc/"+name] = old
				_, err := r.ctl.State(t.Context(), r.bmc)
				require.NoError(t, err)
				require.Equal(t, []string{"bmc/" + name}, m.forgot)
				require.Equal(t, 1, r.vault.asked)
			})
		})
	}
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
	m := &cachingCredentials{kept: map[string]lifecycle.Credential{}}
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{Credentials: m})
	var setups atomic.Int32
	r.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.ToBMC && p.Type == openSession {
			setups.Add(1)
		}
		return ipmirelay.Verdict{}
	}
	m.source = r.vault
	r.vault.respond = func(int) (lifecycle.Credential, error) {
		return lifecycle.Credential{Username: user, Password: lifecycle.NewSecret("canary-wrong")}, nil
	}
	synctest.Test(t, func(t *testing.T) {
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.Equal(t, lifecycle.Unauthenticated, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 2, r.vault.asked)
		require.EqualValues(t, 1, setups.Load(), "more may lock the user out")
	})
}
