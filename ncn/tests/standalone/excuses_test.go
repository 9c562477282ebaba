package standalone_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// changeUnitAtReboot gives host1 a unit that changes between the next boot and the services check.
func changeUnitAtReboot(f *rig.Fixture, name string, before, after fakes.Unit) {
	host := f.Machine("host1")
	host.SetUnit(name, before)
	change := sync.OnceFunc(func() { host.SetUnit(name, after) })
	f.OnCall(func(call fakes.Call) error {
		if call.Name == "ncn.service-states" && host.BootCount() > 1 {
			change()
		}
		return nil
	}, nil)
}

func TestWaiverOfAnotherCheckDoesNotExcuseACrashingCanary(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		changeUnitAtReboot(f, "shop.service", fakes.Unit{}, fakes.Unit{CrashInterval: 5 * time.Minute})
		spec := f.NewSpec(ncn.OpReboot, "host1", "host2")
		spec.Waive = ncn.Waivers{"inhibitors": "a desktop session holds one"}
		spec.Policy = rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(30 * time.Minute)}}

		err := f.Jobs().Run(t.Context(), spec)

		require.ErrorContains(t, err, "shop.service")
		require.Equal(t, 1, f.Machine("host2").BootCount(), "host2 is not rebooted")
	})
}

func TestOneRecentCrashDoesNotExcuseACrashLoop(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		daily, looping := fakes.Unit{CrashInterval: 24 * time.Hour}, fakes.Unit{CrashInterval: 25 * time.Second}
		changeUnitAtReboot(f, "shop.service", daily, looping)
		f.Wait(24*time.Hour + time.Minute)

		err := f.Reboot("host1")

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "shop.service")
	})
}

func TestFailedMountFailsTheCheckEvenIfTheBootNoLongerAsksForIt(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		changeUnitAtReboot(f, "srv.mount", fakes.Unit{}, fakes.Unit{Disabled: true, Fails: true})

		err := f.Reboot("host1")

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "srv.mount")
	})
}

// The check and its repetition before the shutdown must each outlast one restart of sshd.
func TestLongUpdateThatRestartsSSHDTwiceIsNotInterrupted(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		const update = 18 * time.Minute
		host, began := f.Machine("host1"), time.Now()
		host.SetShutdownInhibitor("APT")
		time.AfterFunc(update, func() { host.SetShutdownInhibitor("") })
		var rebootedAfter time.Duration
		f.OnCall(func(call fakes.Call) error {
			minute := int(time.Since(began).Minutes())
			if call.Name == "ncn.reboot" {
				rebootedAfter = time.Since(began)
			}
			if call.Name == "ncn.inhibitors" && (minute == 6 || minute == 13) {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)

		require.NoError(t, f.Reboot("host1"))

		require.GreaterOrEqual(t, rebootedAfter, update)
	})
}
