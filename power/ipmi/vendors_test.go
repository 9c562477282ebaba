package ipmi_test

import (
	"context"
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

// Valid boot flags without the EFI bit ask the firmware for a legacy boot, even when they name no
// device (IPMI v2.0, table 28-14, parameter 5, byte 1).
func TestClearedOverrideDoesNotAskForALegacyBoot(t *testing.T) {
	const valid, efi = 0x80, 0x20
	tests := map[string]struct {
		effect bool // of the first attempt to clear
		err    error
		want   byte
	}{
		"standard":                         {effect: true, want: efi}, // OpenBMC stores the firmware all the same
		"ignores flags that are not valid": {want: valid | efi},
		"refuses flags that are not valid": {err: lifecycle.Invalid, want: valid | efi},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			m := &powertest.Machine{Hook: func(_ context.Context, call powertest.Call) (bool, error) {
				if call.Op == powertest.SetBoot && call.N == 2 {
					return tt.effect, tt.err
				}
				return true, nil
			}}
			f := newBMCFixture(t, m, ipmi.Config{})

			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, power.SetBoot(t.Context(), f.ctl, f.bmc, power.Boot{Device: power.PXE, EFI: true}))
				require.NoError(t, power.SetBoot(t.Context(), f.ctl, f.bmc, power.Boot{Device: power.DeviceNone}))
			})

			writes := f.eventsOfKind(fakebmc.BootWritten)
			require.Equal(t, []byte{tt.want, 0, 0, 0, 0}, writes[len(writes)-1].Data)
		})
	}
}

// editOpenSession changes the payloads of Open Session. nil leaves a direction as it is.
func (f *bmcFixture) editOpenSession(request, respond func(payload []byte)) {
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		switch {
		case p.Type == openSession && request != nil:
			request(p.Data[16:])
		case p.Type == openSession+1 && respond != nil:
			respond(p.Data[16:])
		}
		return ipmirelay.Verdict{}
	}
}

// replaceRefusal changes the status with which the BMC refuses Open Session.
func replaceRefusal(status byte) func([]byte) {
	return func(response []byte) {
		if response[1] != 0 {
			response[1] = status
		}
	}
}

// The default suites are 17, then 3. Not every BMC declines 17 with "no matching cipher suite".
func TestDefaultSuitesReachABMCWithSuite3(t *testing.T) {
	tests := map[string]struct{ request, respond func([]byte) }{
		"control": {},
		// pyghmi grants every session, with the algorithms of suite 3 (serversession.py).
		"responds with other algorithms": {request: func(p []byte) { p[12], p[20], p[28] = 1, 1, 1 }},
		"returns invalid role":           {respond: replaceRefusal(0x09)},
		"returns no resources":           {respond: replaceRefusal(0x01)},
		"returns illegal parameter":      {respond: replaceRefusal(0x12)},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.Suites = []int{3} })
			f.editOpenSession(tt.request, tt.respond)

			synctest.Test(t, func(t *testing.T) {
				_, err := f.ctl.State(t.Context(), f.bmc)
				require.NoError(t, err)
			})
		})
	}
}

func TestSessionWithOtherAlgorithmsGetsNoLogin(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{})
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.Type == openSession+1 {
			p.Data[16+32] = 0 // no encryption
		}
		if p.Type > openSession+1 {
			t.Errorf("the setup continues with a packet of type %#x", p.Type)
		}
		return ipmirelay.Verdict{}
	}

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

func TestBusyBMCWithOnlySuite17IsTriedAgain(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.Suites = []int{17} })
	f.editOpenSession(nil, func(response []byte) {
		if response[1] == 0 {
			response[1] = 0x01 // no free session
		}
	})

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), "%v", err)
	})
}

// The client never uses cipher suite 0, even if the BMC offers it.
func TestNeverSuiteZero(t *testing.T) {
	f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) { c.SuiteZero = true })
	f.net.rule = func(p ipmirelay.Packet) ipmirelay.Verdict {
		if p.ToBMC && p.Type == openSession && p.Data[28] == 0 {
			t.Error("asked for a session without authentication")
		}
		return ipmirelay.Verdict{}
	}

	synctest.Test(t, func(t *testing.T) {
		_, err := f.ctl.State(t.Context(), f.bmc)
		require.NoError(t, err)

		_, err = ipmi.New(ipmi.Config{Credentials: f.vault, CipherSuites: []int{0}}).State(t.Context(), f.bmc)
		require.ErrorIs(t, err, lifecycle.Invalid)
	})
}

// With UEFI, Supermicro selects the hard disk with 0x24 (Ironic, drivers/modules/ipmitool.py).
func TestDiskSelectorOfSupermicro(t *testing.T) {
	const supermicro, dell = 10876, 674
	tests := map[string]struct {
		manufacturer uint32
		boot         power.Boot
		want         byte
	}{
		"Supermicro with UEFI": {supermicro, power.Boot{Device: power.Disk, EFI: true}, 0x24},
		"Supermicro with BIOS": {supermicro, power.Boot{Device: power.Disk}, 0x08},
		"Supermicro's network": {supermicro, power.Boot{Device: power.PXE, EFI: true}, 0x04},
		"its second ID":        {47488, power.Boot{Device: power.Disk, EFI: true}, 0x24},
		"Dell with UEFI":       {dell, power.Boot{Device: power.Disk, EFI: true}, 0x08},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{}, ipmi.Config{}, func(c *fakebmc.Config) {
				c.Manufacturer = tt.manufacturer
			})

			synctest.Test(t, func(t *testing.T) {
				require.NoError(t, f.ctl.SetBoot(t.Context(), f.bmc, tt.boot))
				kept, err := f.ctl.BootOverride(t.Context(), f.bmc)
				require.NoError(t, err)
				require.Equal(t, tt.boot, kept)
			})

			writes := f.eventsOfKind(fakebmc.BootWritten)
			require.Equal(t, tt.want, writes[len(writes)-1].Data[1])
		})
	}
}
