package standalone_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// aptRun blocks a machine's shutdown for 15 minutes.
type aptRun struct{ survived chan bool }

func startApt(m *fakes.Machine) aptRun {
	run := aptRun{make(chan bool, 1)}
	boot := m.BootID()
	m.SetShutdownInhibitor("APT")
	time.AfterFunc(15*time.Minute, func() {
		run.survived <- m.BootID() == boot
		m.SetShutdownInhibitor("")
	})
	return run
}

func (r aptRun) wasInterrupted() bool { return !<-r.survived }

// A kernel package creates /run/reboot-required while apt still has other packages to install.
func TestNightlyRebootDoesNotInterruptThePackageManager(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		rig.PutFile(t, f.Cluster, "host1", "/run/reboot-required", "")
		apt := startApt(f.Machine("host1"))
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1", "host2"}}}

		_, err := timer.Run(t.Context())

		require.NoError(t, err)
		require.False(t, apt.wasInterrupted())
		require.Equal(t, []string{"host1"}, listRebooted(f))
	})
}

func TestRebootWaitsForAProgramThatStartsDuringAnAction(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			var apt aptRun
			update := addUpdate(f, func() { apt = startApt(f.Machine(node)) })

			require.NoError(t, f.Reboot(node, update))

			require.False(t, apt.wasInterrupted())
		})
	}
}

func TestResumedRebootLooksForInhibitorsAgain(t *testing.T) {
	for name, layout := range map[string]fakes.Layout{"without a BMC": sshOnly(1), "with a BMC": {Standalone: 1}} {
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			require.Error(t, f.InterruptAfter("recheck-inhibitors", ncn.OpReboot, "host1"))
			f.Wait(time.Hour)
			apt := startApt(f.Machine("host1"))

			require.NoError(t, f.Jobs().Execute(t.Context(), "j"))

			require.False(t, apt.wasInterrupted())
		})
	}
}

// An upgrade of OpenSSH or of the network briefly makes the host unreachable.
func TestFailedLoginDoesNotEndTheWaitForInhibitors(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		apt := startApt(f.Machine("host1"))
		began := time.Now()
		f.OnCall(func(call fakes.Call) error {
			minute := int(time.Since(began).Minutes())
			if call.Name == "ncn.inhibitors" && minute%10 < 2 { // at the start, and late in the wait
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)

		require.NoError(t, f.Reboot("host1"))

		require.False(t, apt.wasInterrupted())
	})
}

func TestHostThatDiesBeforeItsShutdownIsStillPoweredOn(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
		f.After("safe-to-stop", f.Machine("host1").Crash)

		require.NoError(t, f.Reboot("host1"))

		require.True(t, f.Machine("host1").IsUp())
	})
}

func TestInhibitorThatStaysDefersOnlyItsHost(t *testing.T) {
	for _, step := range []string{"wait-capacity", "safe-to-stop"} {
		rig.Subtest(t, "taken after "+step, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			f.After(step, func() { f.Machine("host1").SetShutdownInhibitor("APT") })

			err := f.Run(ncn.OpReboot, "host1", "host2")

			require.ErrorIs(t, err, lifecycle.Deferred)
			require.Equal(t, []string{"host2"}, listRebooted(f))
			requireAllInService(t, f, lb)

			require.NoError(t, f.Reboot("host1", ncn.Waive("inhibitors", "apt is stuck")))
		})
	}
}

func TestWaivingTheCheckRebootsAnInhibitedHost(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetShutdownInhibitor("APT")

		require.NoError(t, f.Reboot("host1", ncn.Waive("inhibitors", "apt hangs")))

		require.Equal(t, []string{"host1"}, listRebooted(f))
	})
}

func TestProgramThatStartsAfterTheLastCheckIsNotInterrupted(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.OnCall(func(call fakes.Call) error {
			if call.Name == "ncn.reboot" {
				f.Machine("host1").SetShutdownInhibitor("APT")
			}
			return nil
		}, nil)

		err := f.Reboot("host1")

		require.ErrorContains(t, err, "block inhibitor")
		require.Empty(t, listRebooted(f))
	})
}
