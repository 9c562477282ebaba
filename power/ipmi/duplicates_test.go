package ipmi_test

import (
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// Payload types of session setup (IPMI v2.0, table 13-16).
const (
	openSession = 0x10
	rakp1       = 0x12
	rakp3       = 0x14
)

// A duplicate message breaks the setup of one session. The Controller retries once, and does not
// report a wrong password: the BMC has proved in RAKP message 2 that it knows the password.
func TestRepeatedSetup(t *testing.T) {
	for _, message := range []byte{openSession, rakp1, rakp3} {
		for name, always := range map[string]bool{"once": false, "always": true} {
			t.Run(fmt.Sprintf("message %#x, %s", message, name), func(t *testing.T) {
				t.Parallel()
				var tries atomic.Int32
				r := newBMCFixture(t, &powertest.Machine{Initial: power.On}, ipmi.Config{},
					func(c *fakebmc.Config) { c.Sessions = 8 })
				r.insertRelay(t, func(p fakebmc.Packet) fakebmc.Verdict {
					if p.ToBMC && p.Type == openSession {
						tries.Add(1)
					}
					if p.ToBMC && p.Type == message && (always || p.Client == 1) {
						return fakebmc.Verdict{Duplicates: 1}
					}
					return fakebmc.Verdict{}
				})
				state, err := r.ctl.State(t.Context(), r.bmc)
				if always && lifecycle.KindOf(err) == lifecycle.Unavailable { // it depends on which answer comes first
					require.ErrorContains(t, err, "accepted the password")
				} else {
					require.NoError(t, err)
					require.Equal(t, power.On, state)
				}
				require.LessOrEqual(t, tries.Load(), int32(2), "a BMC may lock the user out")
				require.Equal(t, 1, r.vault.asked, "the credential is not asked for again")
			})
		}
	}
}

// A BMC that computes RAKP message 3 otherwise (ipmitool's "intelplus" and "sun") refuses every
// login after message 2.
func TestBMCThatRefusesEveryLogin(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{Initial: power.Off}, ipmi.Config{},
		func(c *fakebmc.Config) { c.Sessions = 64 })
	front, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer front.Close()
	var logins atomic.Int32
	go func() {
		back := map[string]net.Conn{}
		buf := make([]byte, 2048)
		for {
			n, from, err := front.ReadFrom(buf)
			if err != nil {
				return
			}
			p := append([]byte(nil), buf[:n]...)
			conn := back[from.String()]
			if conn == nil {
				conn, _ = net.Dial("udp", r.srv.Addr())
				back[from.String()] = conn
				t.Cleanup(func() { _ = conn.Close() })
				go func() {
					in := make([]byte, 2048)
					for {
						n, err := conn.Read(in)
						if err != nil {
							return
						}
						_, _ = front.WriteTo(in[:n], from)
					}
				}()
			}
			if len(p) > 26 && p[4] == 6 && p[5]&0x3f == rakp3 {
				logins.Add(1)
				p[25] ^= 1
			}
			_, _ = conn.Write(p)
		}
	}()
	r.bmc.Host = front.LocalAddr().String()
	err = power.TurnOn(t.Context(), r.ctl, r.bmc, power.WithPollInterval(10*time.Millisecond, 10*time.Millisecond),
		power.WithTimeout(time.Minute))
	require.ErrorIs(t, err, lifecycle.Denied)
	require.LessOrEqual(t, logins.Load(), int32(3), "refused logins: the BMC locks the user out")
}

// ipmi_sim encrypts its answer to a repeated RAKP message 3, so a random byte stands in the place
// of the status.
func TestEncryptedSetupAnswerIsIgnored(t *testing.T) {
	packet := func(payloadType byte) []byte {
		p := append([]byte{6, 0, 0xff, 7, 6, payloadType, 0, 0, 0, 0, 0, 0, 0, 0, 32, 0, 0, 0x09}, make([]byte, 30)...)
		return append(append(p, 0xff, 0xff, 2, 7), make([]byte, 16)...)
	}
	for flags, want := range map[byte]bool{0: true, 0xc0: false} {
		taken, err := ipmi.AcceptsLastPacket([][]byte{packet(rakp3)}, [][]byte{packet((rakp3 + 1) | flags)})
		require.NoError(t, err)
		require.Equal(t, want, taken, "flags %#x", flags)
	}
}
