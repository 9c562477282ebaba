package power_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

const boardUUID = "00112233-4455-4677-8899-aabbccddeeff"

func TestSameUUID(t *testing.T) {
	for other, want := range map[string]bool{
		"00112233-4455-4677-8899-AABBCCDDEEFF": true,
		"33221100-5544-7746-8899-aabbccddeeff": true, // RFC 4122 read as SMBIOS
		"ffeeddcc-bbaa-9988-7746-554433221100": true, // IPMI read as RFC 4122
		"ccddeeff-aabb-8899-7746-554433221100": true, // IPMI read as SMBIOS
		"00112233-4455-4677-8899-aabbccddffee": false,
		"00112233-4455-4677-8899":              false,
		"":                                     false,
	} {
		require.Equal(t, want, power.SameUUID(boardUUID, other), other)
		require.Equal(t, want, power.SameUUID(other, boardUUID), other)
	}
}

func TestPlaceholderUUIDsIdentifyNothing(t *testing.T) {
	for _, id := range []string{
		"", "Not Settable", "00000000-0000-0000-0000-000000000000", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
		"03000200-0400-0500-0006-000700080009", "00020003-0004-0005-0006-000700080009",
		"12345678-1234-5678-90ab-cddeefaabbcc",
	} {
		require.False(t, power.SameUUID(id, id), id)
		got, err := power.SystemUUID(t.Context(), &powertest.Machine{UUID: id}, node)
		require.NoError(t, err)
		require.Empty(t, got, id)
	}
}

// failingIdentifier fails every request for a UUID with an error of one kind.
type failingIdentifier struct {
	power.Controller
	kind lifecycle.Kind
}

func (f failingIdentifier) SystemUUID(context.Context, power.BMC) (string, error) {
	return "", f.kind.Errorf("injected")
}

// lockedEverywhere reports every BMC as locked.
type lockedEverywhere struct{}

func (lockedEverywhere) LookupLock(context.Context, power.BMC) (power.Lock, error) {
	return power.Lock{Locked: true}, nil
}

func TestSystemUUID(t *testing.T) {
	with, without := &powertest.Machine{UUID: "00112233-4455-4677-8899-AABBCCDDEEFF"}, &powertest.Machine{}
	down, unsupported := failingIdentifier{with, lifecycle.Unavailable}, failingIdentifier{with, lifecycle.Invalid}
	for name, tt := range map[string]struct {
		ctl  power.Controller
		want string
		kind lifecycle.Kind
	}{
		"lower case":                  {with, boardUUID, ""},
		"no Controller":               {nil, "", lifecycle.Invalid},
		"locked BMC":                  {power.Guard(with, lockedEverywhere{}), boardUUID, ""},
		"first protocol has none":     {power.Fallback(without, with), boardUUID, ""},
		"first protocol is down":      {power.Fallback(down, with), boardUUID, ""},
		"no protocol has one":         {power.Fallback(unsupported, without), "", ""},
		"the protocol with it fails":  {power.Fallback(down, without), "", lifecycle.Unavailable},
		"no protocol serves this BMC": {power.Fallback(unsupported), "", lifecycle.Invalid},
	} {
		got, err := power.SystemUUID(t.Context(), tt.ctl, node)
		require.Equal(t, tt.kind, lifecycle.KindOf(err), name)
		require.Equal(t, tt.want, got, name)
	}
}
