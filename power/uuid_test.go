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
	tests := map[string]bool{
		"00112233-4455-4677-8899-AABBCCDDEEFF": true,
		"33221100-5544-7746-8899-aabbccddeeff": true, // RFC 4122 read as SMBIOS
		"ffeeddcc-bbaa-9988-7746-554433221100": true, // IPMI read as RFC 4122
		"ccddeeff-aabb-8899-7746-554433221100": true, // IPMI read as SMBIOS
		"00112233-4455-4677-8899-aabbccddffee": false,
		"00112233-4455-4677-8899":              false,
		"":                                     false,
	}
	for other, want := range tests {
		t.Run(other, func(t *testing.T) {
			require.Equal(t, want, power.SameUUID(boardUUID, other))
			require.Equal(t, want, power.SameUUID(other, boardUUID))
		})
	}
}

func TestPlaceholderUUIDsIdentifyNothing(t *testing.T) {
	tests := []string{
		"", "Not Settable", "00000000-0000-0000-0000-000000000000", "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
		"03000200-0400-0500-0006-000700080009", "00020003-0004-0005-0006-000700080009",
		"12345678-1234-5678-90ab-cddeefaabbcc",
	}
	for _, id := range tests {
		t.Run(id, func(t *testing.T) {
			require.False(t, power.SameUUID(id, id))

			got, err := power.SystemUUID(t.Context(), &powertest.Machine{UUID: id}, node)
			require.NoError(t, err)
			require.Empty(t, got)
		})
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

func TestSystemUUID(t *testing.T) {
	withUUID := &powertest.Machine{UUID: "00112233-4455-4677-8899-AABBCCDDEEFF"}
	withoutUUID := &powertest.Machine{}
	down := failingIdentifier{withUUID, lifecycle.Unavailable}
	unsupported := failingIdentifier{withUUID, lifecycle.Invalid}
	tests := map[string]struct {
		ctl  power.Controller
		want string
		kind lifecycle.Kind
	}{
		"lower case":    {ctl: withUUID, want: boardUUID},
		"no Controller": {kind: lifecycle.Invalid},
		"locked BMC": {
			ctl:  power.Guard(withUUID, fixedLocks(power.Lock{Locked: true})),
			want: boardUUID,
		},
		"first protocol has none":     {ctl: power.Fallback(withoutUUID, withUUID), want: boardUUID},
		"first protocol is down":      {ctl: power.Fallback(down, withUUID), want: boardUUID},
		"no protocol has one":         {ctl: power.Fallback(unsupported, withoutUUID)},
		"the protocol with it fails":  {ctl: power.Fallback(down, withoutUUID), kind: lifecycle.Unavailable},
		"no protocol serves this BMC": {ctl: power.Fallback(unsupported), kind: lifecycle.Invalid},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := power.SystemUUID(t.Context(), tt.ctl, node)

			require.Equal(t, tt.kind, lifecycle.KindOf(err))
			require.Equal(t, tt.want, got)
		})
	}
}
