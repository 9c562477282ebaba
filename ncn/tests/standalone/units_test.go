package standalone_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// Firewalls, WireGuard tunnels, the NFS server and ZFS pools are units that are "active (exited)".
func TestFirewallThatFailsAfterTheBootFailsTheHost(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("nftables.service", fakes.Unit{Exits: true})
		update := addUpdate(f, func() { machine.SetUnit("nftables.service", fakes.Unit{Fails: true}) })

		err := f.Reboot("host1", update)

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "nftables.service")
		rig.RequireFailedCheck(t, f.Run(ncn.OpUnlock, "host1"), "services")

		machine.SetUnit("nftables.service", fakes.Unit{Exits: true})

		require.NoError(t, f.Run(ncn.OpUnlock, "host1"))
	})
}

// With the option nofail, or for a network file system, the boot goes on without the mount.
func TestMountThatFailsAfterTheBootFailsTheHost(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("srv-data.mount", fakes.Unit{})
		update := addUpdate(f, func() { machine.SetUnit("srv-data.mount", fakes.Unit{Fails: true}) })

		err := f.Reboot("host1", update)

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "srv-data.mount")
	})
}

func TestUnitThatAnUpdateDisables(t *testing.T) {
	rig.Subtest(t, "a firewall fails the host", sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("nftables.service", fakes.Unit{Exits: true})
		disable := func() { machine.SetUnit("nftables.service", fakes.Unit{Exits: true, Disabled: true}) }

		err := f.Reboot("host1", addUpdate(f, disable))

		rig.RequireFailedCheck(t, err, "services")
		require.ErrorContains(t, err, "nftables.service was enabled before")
	})

	rig.Subtest(t, "a daemon fails the host", sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("shop.service", fakes.Unit{})
		disable := func() { machine.SetUnit("shop.service", fakes.Unit{Disabled: true}) }

		rig.RequireFailedCheck(t, f.Reboot("host1", addUpdate(f, disable)), "services")
	})
}

func TestPreviewNamesAServiceThatWasNeverEnabled(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetUnit("shop.service", fakes.Unit{Disabled: true})

		preview, err := f.Jobs().Preview(t.Context(), f.NewSpec(ncn.OpReboot, "host1"))

		require.NoError(t, err)
		text, err := json.Marshal(preview)
		require.NoError(t, err)
		require.Contains(t, string(text), `"notEnabled":["shop.service"]`)
	})
}

// Timers and programs see no preview.
func TestServiceThatWasNeverEnabledIsNotLostSilently(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetUnit("shop.service", fakes.Unit{Disabled: true})
		warnings := collectWarnings(f.Site)

		require.NoError(t, f.Reboot("host1"))

		require.Contains(t, strings.Join(*warnings, "\n"), "shop.service")
	})
}

// If the kernel's command line names a serial console that the machine lacks, as in a cloud image
// on another hypervisor, agetty ends and is restarted every ten seconds. The host is healthy.
func TestGettyThatHasAlwaysRespawnedDoesNotFailTheHost(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetUnit("serial-getty@ttyS0.service", fakes.Unit{CrashInterval: 10 * time.Second})
		f.Wait(time.Hour)

		require.NoError(t, f.Reboot("host1"))
	})
}

// Queue workers often exit once an hour on purpose, as with RuntimeMaxSec.
func TestWorkerThatRestartsHourlyMustNotCrashLoop(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		machine := f.Machine("host1")
		machine.SetUnit("worker.service", fakes.Unit{CrashInterval: time.Hour})
		f.Wait(24*time.Hour + 30*time.Minute)
		update := addUpdate(f, func() { machine.SetUnit("worker.service", fakes.Unit{CrashInterval: 5 * time.Second}) })

		rig.RequireFailedCheck(t, f.Reboot("host1", update), "services")
	})
}
