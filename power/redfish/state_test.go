package redfish_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestHungShutdownIsCutAfterItsGracePeriod(t *testing.T) {
	openBMC := redfishserver.Personality{ShowsPoweringOff: true}
	withVendor(t, openBMC, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
		m.Hook = func(_ context.Context, call powertest.Call) (hasEffect bool, err error) {
			return call.Action != power.ActionSoftOff, nil
		}
		began := time.Now()

		err := power.TurnOff(t.Context(), v.newController(), v.bmc,
			power.WithSoftShutdownFirst(5*time.Minute), power.WithTimeout(10*time.Minute))

		require.NoError(t, err)
		require.Equal(t, actionList(power.ActionSoftOff, power.ActionOff), m.RecordedActions())
		require.Greater(t, time.Since(began), 5*time.Minute)
	})
}

func TestPowerCycleOfAMachineThatIsNeitherOnNorOff(t *testing.T) {
	for _, state := range []string{"PoweringOff", "PoweringOn", "Paused"} {
		t.Run(state, func(t *testing.T) {
			// The state lasts for two polls, and for the read that precedes the first command.
			p := redfishserver.Personality{PowerStates: slices.Repeat([]string{state}, 3)}
			withVendor(t, p, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
				began := time.Now()
				m.Hook = func(_ context.Context, call powertest.Call) (hasEffect bool, err error) {
					if call.Action == power.ActionOff {
						require.Zero(t, time.Since(began), "the state is not waited out")
					}
					return true, nil
				}

				require.NoError(t, power.Cycle(t.Context(), v.newController(), v.bmc))

				require.Equal(t, actionList(power.ActionOff, power.ActionOn), m.RecordedActions())
			})
		})
	}
}

func TestTurnOnOutlastsAShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &powertest.Machine{Initial: power.Off}
		v := newVendorBMC(t, m, power.BMC{Name: bmcName, Host: "10.1.0.7"},
			redfishserver.Personality{PowerStates: slices.Repeat([]string{"PoweringOff"}, 5)})

		require.NoError(t, power.TurnOn(t.Context(), v.newController(), v.bmc))

		require.Equal(t, actionList(power.ActionOn), m.RecordedActions())
	})
}

func TestSupermicroWithJoinedResetTypesShutsDownCleanly(t *testing.T) {
	p := redfishserver.Personality{ResetTypes: []string{"On", "ForceOff", "GracefulShutdownGracefulRestart"}}
	withVendor(t, p, func(t *testing.T, v *vendorBMC, m *powertest.Machine) {
		err := power.TurnOff(t.Context(), v.newController(), v.bmc, power.WithSoftShutdownFirst(time.Minute))

		require.NoError(t, err)
		require.Equal(t, actionList(power.ActionSoftOff), m.RecordedActions())
	})
}
