package bss_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

func TestI7Armed(t *testing.T) {
	for line, armed := range map[string]bool{
		"":                                  true, // absent means wipe
		"quiet":                             true,
		"metal.no-wipe=0":                   true,
		"metal.no-wipe=1":                   false,
		"metal.no-wipe=1 metal.no-wipe=1":   false,
		"metal.no-wipe=1 metal.no-wipe=0":   true,
		"metal.no-wipe=0 metal.no-wipe=1":   true,
		"metal.no-wipe":                     true,
		"metal.no-wipe=":                    true,
		"metal.no-wipe=yes":                 true,
		`metal.no-wipe="1"`:                 false,
		`"metal.no-wipe=1"`:                 false,
		`note="metal.no-wipe=1"`:            true,
		"metal.no-wipe2=1 xmetal.no-wipe=1": true,
		"metal_no_wipe=1":                   true,
	} {
		require.Equal(t, armed, bss.IsDiskWipeArmed(bss.Entry{Params: line}), line)
	}
}

func TestI7ArmAndDisarmWriteOnce(t *testing.T) {
	for _, tc := range []struct{ name, before, armed, disarmed string }{
		{"set", "a metal.no-wipe=1 b", "a metal.no-wipe=0 b", "a metal.no-wipe=1 b"},
		{"absent", "a b", "a b metal.no-wipe=0", "a b metal.no-wipe=1"},
		{"twice", "metal.no-wipe=1 a metal.no-wipe=0", "metal.no-wipe=0 a", "metal.no-wipe=1 a"},
		{"no line at all", "", "metal.no-wipe=0", "metal.no-wipe=1"},
	} {
		runInSynctest(t, tc.name, func(t *testing.T) {
			for _, op := range []struct {
				do   func(context.Context, bss.API, string) error
				want string
			}{{bss.ArmDiskWipe, tc.armed}, {bss.DisarmDiskWipe, tc.disarmed}} {
				e := newWorkerEntry()
				e.Params = tc.before
				api := newFakeService(e)
				require.NoError(t, op.do(t.Context(), api, xname))
				require.Equal(t, op.want, api.storedEntry(xname).Params)
				require.LessOrEqual(t, len(api.writes), 1)
				for _, w := range api.writes {
					require.Equal(t, bss.Patch{Host: xname, Params: op.want}, w, "no write leaves the key out")
				}
			}
		})
	}
}

func TestDisarmIsReadBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newWorkerEntry()
		e.Params = "metal.no-wipe=0"
		api := newFakeService(e)
		api.lose = 3
		require.NoError(t, bss.DisarmDiskWipe(t.Context(), api, xname))
		require.False(t, bss.IsDiskWipeArmed(api.storedEntry(xname)))
		api.lose = 100
		require.ErrorIs(t, bss.ArmDiskWipe(t.Context(), api, xname), lifecycle.Conflict)
		require.False(t, bss.IsDiskWipeArmed(api.storedEntry(xname)))
	})
}

func TestArmRefusesInvalidHost(t *testing.T) {
	api := newFakeService(bss.Entry{Hosts: []string{bss.Global}, Params: "metal.no-wipe=1"},
		bss.Entry{Hosts: []string{"Default"}})
	for _, name := range []string{bss.Global, "Default", "", "ncn-w001", "x3000c0s7b0", xname + "," + xname} {
		require.ErrorIs(t, bss.ArmDiskWipe(t.Context(), api, name), lifecycle.Invalid, name)
		require.ErrorIs(t, bss.DisarmDiskWipe(t.Context(), api, name), lifecycle.Invalid, name)
	}
	require.Empty(t, api.writes)
	require.ErrorIs(t, bss.ArmDiskWipe(t.Context(), api, xname), lifecycle.NotFound)
}

func TestDisarmWorksOnALineWithControlCharacters(t *testing.T) {
	e := newWorkerEntry()
	e.Params = "a metal.no-wipe=0\n"
	api := newFakeService(e)
	require.NoError(t, bss.DisarmDiskWipe(t.Context(), api, xname))
	require.Equal(t, "a metal.no-wipe=1\n", api.storedEntry(xname).Params)
}

func TestReplacingKernelParametersDoesNotArmTheDiskWipe(t *testing.T) {
	const disarmed = "quiet metal.no-wipe=1"
	for name, tc := range map[string]struct {
		before, after string
		isRefused     bool
	}{
		"removed":          {disarmed, "quiet", true},
		"replaced":         {disarmed, "console=ttyS0", true},
		"emptied":          {disarmed, "", true},
		"without a value":  {disarmed, "quiet metal.no-wipe=", true},
		"missing space":    {disarmed, disarmed + "debug", true},
		"kept":             {disarmed, "debug metal.no-wipe=1", false},
		"armed explicitly": {disarmed, "quiet metal.no-wipe=0", false},
		"already armed":    {"quiet metal.no-wipe=0", "quiet", false},
		"compute node":     {"quiet", "debug", false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				api := newFakeService(bss.Entry{Hosts: []string{xname}, Params: tc.before})

				err := bss.Update(t.Context(), api, xname, func(e *bss.Entry) error {
					e.Params = tc.after
					return nil
				})

				stored, readErr := api.Get(t.Context(), xname)
				require.NoError(t, readErr)
				if tc.isRefused {
					require.ErrorIs(t, err, lifecycle.Invalid)
					require.Equal(t, tc.before, stored.Params)
				} else {
					require.NoError(t, err)
					require.Equal(t, tc.after, stored.Params)
				}
			})
		})
	}
}
