package ipmi_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestSystemUUID(t *testing.T) {
	// without a UUID, the BMC does not support the command
	for _, want := range []string{"00112233-4455-4677-8899-aabbccddeeff", ""} {
		r := newBMCFixture(t, &powertest.Machine{UUID: want}, ipmi.Config{})
		synctest.Test(t, func(t *testing.T) {
			got, err := r.ctl.SystemUUID(t.Context(), r.bmc)
			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}
}
