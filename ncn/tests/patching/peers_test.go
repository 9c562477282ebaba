package patching_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

var twoDatabases = fakes.Layout{Standalone: 2, NoBMC: true, Groups: map[string]string{"host1": "db", "host2": "db"}}

// failSSH makes a host unreachable, with its power on, while the result is true.
func failSSH(f *rig.Fixture, host string) *atomic.Bool {
	isDown := new(atomic.Bool)
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.Exec && call.Host == host && isDown.Load() {
			return lifecycle.Unavailable.Errorf("no route to host")
		}
		return nil
	}, nil)
	return isDown
}

func TestDatabaseIsNotRebootedIfItsPeerHasDiedDuringThePatch(t *testing.T) {
	for op, rebootIf := range map[ncn.Op]string{ncn.OpMaintain: ncn.RebootRequired, ncn.OpReboot: ""} {
		rig.Subtest(t, string(op), twoDatabases, func(t *testing.T, f *rig.Fixture) {
			f.Site.Groups["db"] = ncn.Group{OneAtATime: true}
			p := newPatchRun(f, "host1")
			p.spec.Op, p.spec.RebootIf = op, rebootIf
			isPeerDown := failSSH(f, "host2")
			f.After("action-patch", func() { isPeerDown.Store(true) })

			require.ErrorContains(t, p.run(), "host2 of the same group is not in service")
			require.Equal(t, 1, f.Machine("host1").BootCount())

			isPeerDown.Store(false)
			require.NoError(t, p.run())
			p.requireFinished(t, "host1")
		})
	}
}

func TestResumedRunDoesNotRebootADatabaseWhosePeerHasDied(t *testing.T) {
	rig.Run(t, twoDatabases, func(t *testing.T, f *rig.Fixture) {
		f.Site.Groups["db"] = ncn.Group{OneAtATime: true}
		p := newPatchRun(f, "host1")
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		f.After("boot-id", kill)
		require.Error(t, f.Jobs().Run(ctx, p.spec, job.WithID(jobID)))
		f.Machine("host2").Crash()

		require.ErrorContains(t, p.run(), "host2 of the same group is not in service")

		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}

func TestDeadPeerDoesNotFailADatabaseThatNeedsNoReboot(t *testing.T) {
	rig.Run(t, twoDatabases, func(t *testing.T, f *rig.Fixture) {
		f.Site.Groups["db"] = ncn.Group{OneAtATime: true}
		p := newPatchRun(f, "host1")
		p.newKernel = nil
		f.After("action-patch", f.Machine("host2").Crash)

		require.NoError(t, p.run())
	})
}

// Otherwise, two dead nodes of a group would block each other's repair.
func TestHungWorkerIsRebootedAlthoughItsPeerIsDead(t *testing.T) {
	layout := fakes.Layout{
		Kubeadm: true, Masters: 1, Workers: 4, Groups: map[string]string{"worker1": "db", "worker2": "db"},
	}
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		f.Site.Groups["db"] = ncn.Group{OneAtATime: true}
		f.Site.Limits.MaxUnavailable = 2
		isHung := failSSH(f, "worker1")
		isHung.Store(true)
		f.Kubernetes().StopKubelet("worker1")
		f.After("power-on", func() { isHung.Store(false) })
		f.Machine("worker2").Crash()
		f.Wait(10 * time.Minute)

		require.NoError(t, f.Jobs().Run(t.Context(), f.NewSpec(ncn.OpReboot, "worker1"), job.WithID(jobID)))

		s, err := f.Jobs().Get(t.Context(), jobID, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, lifecycle.OutcomeDone, stepsByID(s.Hosts[0].Steps)["check-group"].Outcome)
	})
}

// The reboot is by command, so the node is never off.
func TestActionForAnOffNodeMustBeWaived(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		f.Site.Actions = append(f.Site.Actions,
			rig.AlwaysAction("flash", ncn.Off, ncn.Script{On: ncn.Controller, Run: "flash"}))
		require.ErrorContains(t, f.Jobs().Run(t.Context(), p.spec), "flash")
		require.Empty(t, p.log)

		p.spec.Waive = ncn.Waivers{"flash": "the firmware is current"}
		require.NoError(t, p.run())

		p.requireFinished(t, "host1")
	})
}
