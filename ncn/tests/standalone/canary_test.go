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

// rebootWithCanary reboots host1, and host2 after a soak of 30 minutes.
func rebootWithCanary(f *rig.Fixture) error {
	f.PollLessOften()
	policy := rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(30 * time.Minute)}}
	return f.RebootWith(policy, "host1", "host2")
}

// The cases cover the table in docs/guides/rollouts.md for standalone hosts.
func TestWhatAStandaloneCanaryCatches(t *testing.T) {
	set := func(name string, unit fakes.Unit) func(*fakes.Machine) {
		return func(m *fakes.Machine) { m.SetUnit(name, unit) }
	}
	fails := fakes.Unit{Fails: true}
	tests := map[string]struct {
		fault      func(*fakes.Machine)
		duringSoak bool
	}{
		"the host does not boot":            {fault: (*fakes.Machine).Crash},
		"a service fails":                   {fault: set("shop.service", fails)},
		"the firewall fails":                {fault: set("nftables.service", fails)},
		"a mount fails":                     {fault: set("srv.mount", fails)},
		"a service crashes within a minute": {fault: set("shop.service", fakes.Unit{CrashInterval: 25 * time.Second})},
		"the host dies later":               {fault: (*fakes.Machine).Crash, duringSoak: true},
		"a service dies later":              {fault: set("shop.service", fails), duringSoak: true},
		"the host restarts by itself":       {fault: (*fakes.Machine).Reboot, duringSoak: true},
		"a service crashes every few minutes": {
			fault: set("shop.service", fakes.Unit{CrashInterval: 5 * time.Minute}), duringSoak: true,
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.DisruptionDeadline = time.Hour
			f.Site.Limits.MaxUnavailable = 2 // so that the limit does not stop the job
			lb := addBalancer(f.Site)
			canary := f.Machine("host1")
			canary.SetUnit("shop.service", fakes.Unit{})
			canary.SetUnit("nftables.service", fakes.Unit{Exits: true})
			canary.SetUnit("srv.mount", fakes.Unit{})
			if tt.duringSoak {
				time.AfterFunc(10*time.Minute, func() { tt.fault(canary) })
			} else {
				f.After("reboot", func() { tt.fault(canary) })
			}

			err := rebootWithCanary(f)

			require.ErrorContains(t, err, "host1")
			require.NotContains(t, listRebooted(f), "host2")
			require.Equal(t, !tt.duringSoak, lb.out["host1"], "an early fault keeps the host out of service")
		})
	}
}

func TestCanaryWhoseServiceKeepsCrashing(t *testing.T) {
	crashAfterReboot := func(f *rig.Fixture, interval time.Duration) {
		canary := f.Machine("host1")
		canary.SetUnit("shop.service", fakes.Unit{})
		f.After("reboot", func() { canary.SetUnit("shop.service", fakes.Unit{CrashInterval: interval}) })
	}

	// By the time of the second job, the crashes look like an old habit.
	rig.Subtest(t, "halts the job and its repetition", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		crashAfterReboot(f, 3*time.Minute)

		require.ErrorContains(t, rebootWithCanary(f), "shop.service")
		require.ErrorContains(t, rebootWithCanary(f), "shop.service")

		require.NotContains(t, listRebooted(f), "host2")
	})

	rig.Subtest(t, "one crash is no failure", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		crashAfterReboot(f, 20*time.Minute)

		require.NoError(t, rebootWithCanary(f))
	})

	rig.Subtest(t, "an old habit is no failure", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetUnit("shop.service", fakes.Unit{CrashInterval: 3 * time.Minute})
		f.Wait(time.Hour)

		require.NoError(t, rebootWithCanary(f))
	})

	rig.Subtest(t, "nor is a slow one", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.Machine("host1").SetUnit("shop.service", fakes.Unit{CrashInterval: 10 * time.Minute})
		f.Wait(2*time.Hour + 8*time.Minute)

		require.NoError(t, rebootWithCanary(f))
	})

	rig.Subtest(t, "an unlock accepts the crashes", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		crashAfterReboot(f, 3*time.Minute)
		unlocked := make(chan error, 1)
		time.AfterFunc(time.Hour, func() { unlocked <- ncn.Unlock(t.Context(), f.Site.Host("host1")) })

		require.NoError(t, rebootWithCanary(f))
		require.NoError(t, <-unlocked)
	})
}
