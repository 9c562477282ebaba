package ipmi_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/internal/test/ipmirelay"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// Payload types of session setup (IPMI v2.0, table 13-16).
const (
	openSession = 0x10
	rakp1       = 0x12
	rakp2       = 0x13
	rakp3       = 0x14
)

// A duplicate message breaks the setup of one session. The Controller retries once, and does not
// report a wrong password: the BMC has proved in RAKP message 2 that it knows the password.
func TestRepeatedSetup(t *testing.T) {
	tests := map[string]struct {
		message        byte
		inEverySession bool
		wantFailure    bool
	}{
		"Open Session, once":   {message: openSession},
		"Open Session, always": {message: openSession, inEverySession: true},
		"RAKP 1, once":         {message: rakp1},
		"RAKP 1, always":       {message: rakp1, inEverySession: true, wantFailure: true},
		"RAKP 3, once":         {message: rakp3},
		"RAKP 3, always":       {message: rakp3, inEverySession: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var tries atomic.Int32
			f := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
				func(c *fakebmc.Config) { c.Sessions = 8 })
			f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
				if p.ToBMC && p.Type == openSession {
					tries.Add(1)
				}
				isAffected := tt.inEverySession || p.Client == 1
				if p.ToBMC && p.Type == tt.message && isAffected {
					return ipmirelay.Verdict{Duplicates: 1}
				}
				return ipmirelay.Verdict{}
			}

			synctest.Test(t, func(t *testing.T) {
				state, err := f.ctl.State(t.Context(), f.bmc)

				if tt.wantFailure {
					require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
					require.ErrorContains(t, err, "accepted the password")
				} else {
					require.NoError(t, err)
					require.Equal(t, power.On, state)
				}
				require.LessOrEqual(t, tries.Load(), int32(2), "a BMC may lock the user out")
				require.Equal(t, 1, f.vault.lookups, "the credential is not asked for again")
			})
		})
	}
}

// A BMC that computes RAKP message 3 otherwise (ipmitool's "intelplus" and "sun") refuses every
// login after message 2.
func TestBMCThatRefusesEveryLogin(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{Initial: power.Off}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 64 })
	var logins atomic.Int32
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.Type == rakp3 {
			logins.Add(1)
			p.Data[25] ^= 1 // in the authentication code
		}
		return ipmirelay.Verdict{}
	}

	synctest.Test(t, func(t *testing.T) {
		err := power.TurnOn(t.Context(), f.ctl, f.bmc)

		require.ErrorIs(t, err, lifecycle.Denied)
		require.LessOrEqual(t, logins.Load(), int32(3), "refused logins: the BMC locks the user out")
	})
}

// ipmi_sim encrypts its response to a repeated RAKP message 3, so a random byte stands in the place
// of the status.
func TestEncryptedSetupResponseIsIgnored(t *testing.T) {
	packet := func(payloadType byte) []byte {
		p := append([]byte{6, 0, 0xff, 7, 6, payloadType, 0, 0, 0, 0, 0, 0, 0, 0, 32, 0, 0, 0x09}, make([]byte, 30)...)
		return append(append(p, 0xff, 0xff, 2, 7), make([]byte, 16)...)
	}
	tests := map[string]struct {
		flags    byte
		accepted bool
	}{
		"plain":     {flags: 0, accepted: true},
		"encrypted": {flags: 0xc0, accepted: false},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			accepted, err := ipmi.AcceptsLastPacket([][]byte{packet(rakp3)}, [][]byte{packet((rakp3 + 1) | tt.flags)})

			require.NoError(t, err)
			require.Equal(t, tt.accepted, accepted)
		})
	}
}
