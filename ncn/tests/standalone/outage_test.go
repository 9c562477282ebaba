package standalone_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// measureReboot returns the time from the end of the boot to the end of the reboot of host1. It
// calls change 20 seconds after the boot, during the minimum uptime.
func measureReboot(t *testing.T, f *rig.Fixture, change func(), opts ...ncn.Option) time.Duration {
	var booted time.Time
	f.After("boot", func() {
		booted = time.Now()
		time.AfterFunc(20*time.Second, change)
	})
	require.NoError(t, f.Reboot("host1", opts...))
	return time.Since(booted)
}

func TestServicesAreWatchedDuringTheMinimumUptime(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		addRedis(f, "host1")

		added := measureReboot(t, f, func() {})

		require.Equal(t, 60*time.Second, added, "MinReady includes the minimum uptime of 30 s")
	})
}

func TestServiceThatStartsDuringTheMinimumUptimeIsWatchedInFull(t *testing.T) {
	rig.Subtest(t, "a restart", sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		added := measureReboot(t, f, addRedis(f, "host1").restart)

		require.Equal(t, 90*time.Second, added)
	})

	rig.Subtest(t, "a new service", sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		added := measureReboot(t, f, func() { f.Machine("host1").SetUnit("shop.service", fakes.Unit{}) })

		require.Equal(t, 90*time.Second, added)
	})
}

func TestMountThatIsLateIsWatchedInFull(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("srv.mount", fakes.Unit{})
		update := addUpdate(f, func() { machine.SetUnit("srv.mount", fakes.Unit{Fails: true}) })

		added := measureReboot(t, f, func() { machine.SetUnit("srv.mount", fakes.Unit{}) }, update)

		require.GreaterOrEqual(t, added, 80*time.Second)
	})
}

func TestServicesAreWatchedInFullAfterTheLastAction(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		var changed time.Time
		change := func(context.Context, ncn.Task) error {
			changed = time.Now()
			return nil
		}

		err := ncn.Maintain(t.Context(), f.Site.Host("host1"),
			f.AddAction("first", ncn.Drained, change), f.AddAction("second", ncn.Drained, change))

		require.NoError(t, err)
		require.Equal(t, 60*time.Second, time.Since(changed))
	})
}

func TestFailedCheckOfServicesStartsOver(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("srv.mount", fakes.Unit{})

		added := measureReboot(t, f, func() { // the mount is down from 50 to 70 s after the boot
			time.Sleep(30 * time.Second)
			machine.SetUnit("srv.mount", fakes.Unit{Fails: true})
			time.Sleep(20 * time.Second)
			machine.SetUnit("srv.mount", fakes.Unit{})
		})

		require.GreaterOrEqual(t, added, 130*time.Second)
	})
}
