package bss_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// I7: a node counts as disarmed only if metal.no-wipe is present, and always 1.
func TestIsDiskWipeArmed(t *testing.T) {
	isArmedByLine := map[string]bool{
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
	}
	for line, armed := range isArmedByLine {
		t.Run(strconv.Quote(line), func(t *testing.T) {
			require.Equal(t, armed, bss.IsDiskWipeArmed(bss.Entry{Params: line}))
		})
	}
}

func TestArmAndDisarmWriteOnce(t *testing.T) {
	tests := []struct{ name, before, armed, disarmed string }{
		{"set", "a metal.no-wipe=1 b", "a metal.no-wipe=0 b", "a metal.no-wipe=1 b"},
		{"absent", "a b", "a b metal.no-wipe=0", "a b metal.no-wipe=1"},
		{"twice", "metal.no-wipe=1 a metal.no-wipe=0", "metal.no-wipe=0 a", "metal.no-wipe=1 a"},
		{"no line at all", "", "metal.no-wipe=0", "metal.no-wipe=1"},
	}
	for _, tt := range tests {
		operations := []struct {
			name string
			do   func(context.Context, bss.API, string) error
			want string
		}{{"arm", bss.ArmDiskWipe, tt.armed}, {"disarm", bss.DisarmDiskWipe, tt.disarmed}}
		for _, op := range operations {
			runInSynctest(t, tt.name+", "+op.name, func(t *testing.T) {
				e := newWorkerEntry()
				e.Params = tt.before
				api := newFakeService(e)

				require.NoError(t, op.do(t.Context(), api, xname))

				require.Equal(t, op.want, api.storedEntry(xname).Params)
				require.LessOrEqual(t, len(api.writes), 1)
				for _, w := range api.writes {
					require.Equal(t, bss.Patch{Host: xname, Params: op.want}, w, "no write leaves the key out")
				}
			})
		}
	}
}

func TestDisarmIsReadBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newWorkerEntry()
		e.Params = "metal.no-wipe=0"
		api := newFakeService(e)
		api.losePatches = 3

		require.NoError(t, bss.DisarmDiskWipe(t.Context(), api, xname))
		require.False(t, bss.IsDiskWipeArmed(api.storedEntry(xname)))

		api.losePatches = maxAttempts
		require.ErrorIs(t, bss.ArmDiskWipe(t.Context(), api, xname), lifecycle.Conflict)
		require.False(t, bss.IsDiskWipeArmed(api.storedEntry(xname)))
	})
}

func TestArmRefusesInvalidHost(t *testing.T) {
	api := newFakeService(bss.Entry{Hosts: []string{bss.Global}, Params: "metal.no-wipe=1"},
		bss.Entry{Hosts: []string{"Default"}})

	for _, name := range []string{bss.Global, "Default", "", "ncn-w001", "x3000c0s7b0", xname + "," + xname} {
		t.Run(strconv.Quote(name), func(t *testing.T) {
			require.ErrorIs(t, bss.ArmDiskWipe(t.Context(), api, name), lifecycle.Invalid)
			require.ErrorIs(t, bss.DisarmDiskWipe(t.Context(), api, name), lifecycle.Invalid)
		})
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
	tests := map[string]struct {
		before, after string
		isRefused     bool
	}{
		"removed":          {before: disarmed, after: "quiet", isRefused: true},
		"replaced":         {before: disarmed, after: "console=ttyS0", isRefused: true},
		"emptied":          {before: disarmed, isRefused: true},
		"without a value":  {before: disarmed, after: "quiet metal.no-wipe=", isRefused: true},
		"missing space":    {before: disarmed, after: disarmed + "debug", isRefused: true},
		"kept":             {before: disarmed, after: "debug metal.no-wipe=1"},
		"armed explicitly": {before: disarmed, after: "quiet metal.no-wipe=0"},
		"already armed":    {before: "quiet metal.no-wipe=0", after: "quiet"},
		"compute node":     {before: "quiet", after: "debug"},
	}
	for name, tt := range tests {
		runInSynctest(t, name, func(t *testing.T) {
			api := newFakeService(bss.Entry{Hosts: []string{xname}, Params: tt.before})

			err := bss.Update(t.Context(), api, xname, func(e *bss.Entry) error {
				e.Params = tt.after
				return nil
			})

			stored, readErr := api.Get(t.Context(), xname)
			require.NoError(t, readErr)
			if tt.isRefused {
				require.ErrorIs(t, err, lifecycle.Invalid)
				require.Equal(t, tt.before, stored.Params)
			} else {
				require.NoError(t, err)
				require.Equal(t, tt.after, stored.Params)
			}
		})
	}
}
