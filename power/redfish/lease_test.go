package redfish_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/redfishserver"
	"github.com/ncnkit/lifecycle/internal/test/leasetest"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func TestPausedControllerSendsNoPowerCommand(t *testing.T) {
	runInBubble(t, "on", func(t *testing.T) {
		machine := &powertest.Machine{}
		f := newBMCFixture(t, machine, redfishserver.Personality{})

		err := leasetest.RunPaused(t.Context(), func(ctx context.Context) error {
			return f.ctl.Do(ctx, f.bmc, power.ActionOn)
		})

		require.ErrorIs(t, err, lifecycle.Conflict)
		require.Empty(t, machine.RecordedActions())
	})
}
