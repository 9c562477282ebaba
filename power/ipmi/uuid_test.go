package ipmi_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestSystemUUID(t *testing.T) {
	tests := map[string]string{
		"supported":     "00112233-4455-4677-8899-aabbccddeeff",
		"not supported": "", // without a UUID, the fake BMC refuses the command
	}
	for name, want := range tests {
		t.Run(name, func(t *testing.T) {
			f := newBMCFixture(t, &powertest.Machine{UUID: want}, ipmi.Config{})

			synctest.Test(t, func(t *testing.T) {
				got, err := f.ctl.SystemUUID(t.Context(), f.bmc)

				require.NoError(t, err)
				require.Equal(t, want, got)
			})
		})
	}
}
