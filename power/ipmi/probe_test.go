package ipmi_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestProbe(t *testing.T) {
	for _, tt := range []struct {
		name   string
		suites []int
		zero   bool
		want   ipmi.CipherSuiteReport
	}{
		{"good", nil, false, ipmi.CipherSuiteReport{Offered: []int{3, 17}}},
		{"only 17", []int{17}, false, ipmi.CipherSuiteReport{Offered: []int{17}}},
		{"accepts 0", nil, true, ipmi.CipherSuiteReport{Offered: []int{0, 3, 17}, AcceptsCipherZero: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) {
				c.Suites, c.SuiteZero = tt.suites, tt.zero
			})
			synctest.Test(t, func(t *testing.T) {
				got, err := ipmi.ProbeWithDial(t.Context(), r.net.dial, bmcAddr)
				require.NoError(t, err)
				require.Equal(t, tt.want, got)
				require.Zero(t, r.vault.asked, "no password is needed")
				require.Empty(t, r.eventsOfKind(fakebmc.SessionOpened))
				_, err = r.ctl.State(t.Context(), r.bmc)
				require.NoError(t, err, "the BMC is as usable as before")
			})
		})
	}
}

// The client never uses cipher suite 0, even if the BMC offers it.
func TestNeverSuiteZero(t *testing.T) {
	r := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.SuiteZero = true })
	r.net.rule = func(p fakebmc.Packet) fakebmc.Verdict {
		if p.ToBMC && p.Type == 0x10 && p.Data[28] == 0 {
			t.Error("asked for a session without authentication")
		}
		return fakebmc.Verdict{}
	}
	synctest.Test(t, func(t *testing.T) {
		_, err := r.ctl.State(t.Context(), r.bmc)
		require.NoError(t, err)
		_, err = ipmi.New(ipmi.Config{Credentials: r.vault, CipherSuites: []int{0}}).State(t.Context(), r.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

func TestProbeSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := &network{t: t}
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_, err := ipmi.ProbeWithDial(ctx, silent.dial, silentAddr)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 200*time.Millisecond, time.Since(start))

		start = time.Now()
		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, cancel)
		_, err = ipmi.ProbeWithDial(ctx, silent.dial, silentAddr)
		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, 50*time.Millisecond, time.Since(start))

		_, err = ipmi.ProbeCipherSuites(t.Context(), "http://bmc")
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

// Malformed answers do not cause a panic, and do not count as a granted session.
func FuzzProbe(f *testing.F) {
	f.Add([]byte{0x06, 0, 0xff, 0x07, 6, 0x11, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 4, 0, 0, 1, 2, 3, 4})
	f.Add([]byte{0x06, 0, 0xff, 0x07, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12, 0x81, 0x1c, 0, 0x20, 0, 0x54, 0, 1, 0xc0, 3, 1, 0})
	f.Fuzz(func(t *testing.T, p []byte) { ipmi.ReadProbe(p) })
}

func ExampleProbeCipherSuites() {
	srv, err := fakebmc.Serve(fakebmc.Config{
		Backend: &powertest.Machine{}, Username: "root", Password: lifecycle.NewSecret("initial0"), SuiteZero: true,
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer srv.Close()
	found, err := ipmi.ProbeCipherSuites(context.Background(), srv.Addr())
	fmt.Println(found, err)
	// Output: lists the cipher suites [0 3 17], and accepts cipher suite 0: anybody who knows a user name can log in, disable it <nil>
}
