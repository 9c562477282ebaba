package standalone_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// updateCanary reboots host1 with an update, soaks it, and goes on to host2.
func updateCanary(f *rig.Fixture, update func()) error {
	addUpdate(f, update)
	f.Spec.Actions = []ncn.Use{{Name: "update"}}
	f.Spec.Policy = rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(10 * time.Minute)}}
	return f.Run(ncn.OpReboot, "host1", "host2")
}

func TestUpdateThatRemovesARunningServiceStopsAtTheCanary(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		canary := f.Machine("host1")
		canary.SetUnit("nginx.service", fakes.Unit{})

		err := updateCanary(f, func() { canary.RemoveUnit("nginx.service") })

		require.ErrorContains(t, err, "nginx.service ran before, but has been removed")
		require.Equal(t, []string{"host1"}, listRebooted(f))
	})
}

func TestUpdateThatBreaksABootScriptStopsAtTheCanary(t *testing.T) {
	for name, unit := range map[string]fakes.Unit{"firewall.service": {OneShot: true}, "backup.timer": {}} {
		rig.Subtest(t, name, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
			canary := f.Machine("host1")
			canary.SetUnit(name, unit)

			err := updateCanary(f, func() { canary.SetUnit(name, fakes.Unit{Fails: true}) })

			require.ErrorContains(t, err, name)
			require.Equal(t, []string{"host1"}, listRebooted(f))
			rig.RequireFailedCheck(t, ncn.Unlock(t.Context(), f.SiteWithOtherJournal().Host("host1")), "services")
		})
	}
}

func TestHarmlessChangesReachEveryHost(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		canary := f.Machine("host1")
		canary.SetUnit("php8.2-fpm.service", fakes.Unit{})
		canary.SetUnit("firewall.service", fakes.Unit{OneShot: true})
		canary.SetUnit("backup.timer", fakes.Unit{})
		canary.SetUnit("old.service", fakes.Unit{Fails: true})

		err := updateCanary(f, func() {
			canary.RemoveUnit("php8.2-fpm.service")
			canary.SetUnit("php8.3-fpm.service", fakes.Unit{})
		})

		require.NoError(t, err)
		require.Equal(t, []string{"host1", "host2"}, listRebooted(f))
	})
}
