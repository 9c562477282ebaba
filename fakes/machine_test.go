package fakes_test

import (
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/power"
)

func TestReplacedBoardHasAnotherUUID(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	m := cluster.Machine("ncn-w001")
	before := m.UUID()

	m.ReplaceBoard()

	after, err := power.SystemUUID(t.Context(), cluster.Power(), power.BMC{Host: m.BMC()})
	require.NoError(t, err)
	require.NotEqual(t, before, after)
	dmi, err := m.ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	require.Equal(t, after+"\n", string(dmi))
}

func TestReplacedDisksAreBlankAndOSDsStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Storage: 3})
		m := cluster.Machine("ncn-s002")
		system := *m.BlockDevice("/dev/sde")
		osd := fakeaccess.MachineOf(m).ListDevices("/dev/sdg")

		require.ErrorIs(t, m.ReplaceDisks(), lifecycle.Precondition, "the machine is on")
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), power.BMC{Host: m.BMC()}))
		require.NoError(t, m.ReplaceDisks())

		require.NotEqual(t, system.WWN, m.BlockDevice("/dev/sde").WWN)
		require.Empty(t, fakeaccess.MachineOf(m).ProbeSignature("/dev/sde"))
		require.Equal(t, osd, fakeaccess.MachineOf(m).ListDevices("/dev/sdg"))
		_, err := m.ReadFile("/root/.ssh/id_rsa")
		require.ErrorIs(t, err, fs.ErrNotExist)
	})
}

func TestBrokenImageNeverComesUp(t *testing.T) {
	for _, device := range []power.Device{power.PXE, power.Disk} {
		t.Run(string(device), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 2})
				m := cluster.Machine("ncn-w001")
				bmc := power.BMC{Host: m.BMC()}
				boot := func() bool {
					require.NoError(t, power.SetBoot(t.Context(), cluster.Power(), bmc, power.Boot{Device: device}))
					require.NoError(t, power.Cycle(fakes.AllowUnsafe(t.Context()), cluster.Power(), bmc))
					time.Sleep(time.Hour) // long enough for any boot
					return m.IsUp()
				}

				cluster.BreakBootImage("ncn-images/k8s/0.1.110")
				require.True(t, boot(), "another image is broken")

				cluster.BreakBootImage("ncn-images/k8s/0.1.109")
				require.False(t, boot())
			})
		})
	}
}
