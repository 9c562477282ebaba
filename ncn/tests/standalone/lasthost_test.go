package standalone_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// installNginx gives the units to host1, host2 and so on.
func installNginx(f *rig.Fixture, units ...fakes.Unit) {
	for i, host := range listHosts(len(units)) {
		f.Machine(host).SetUnit("nginx.service", units[i])
	}
}

func TestLastServingHostIsNotRebooted(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true})

		err := runRollout(t.Context(), f.Site, "host1", "host2")

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.ErrorContains(t, err, "nginx.service has failed on host2")
		require.ErrorContains(t, err, "shared-services can be waived")
		require.Equal(t, []string{"host2"}, listRebooted(f), "the broken host may be rebooted")

		f.Machine("host2").SetUnit("nginx.service", fakes.Unit{})

		require.NoError(t, runRollout(t.Context(), f.Site, "host1", "host2"))
	})
}

func TestWhichHostIsTheLastToServe(t *testing.T) {
	var (
		works   = fakes.Unit{}
		fails   = fakes.Unit{Fails: true}
		loops   = fakes.Unit{CrashInterval: time.Second}
		byHand  = fakes.Unit{Disabled: true}
		hasDied = fakes.Unit{OneShot: true}
	)
	tests := map[string]struct {
		units     []fakes.Unit // of host1, host2 and so on
		isBlocked bool
	}{
		"it has failed on the other host": {[]fakes.Unit{works, fails}, true},
		"the other host's keeps crashing": {[]fakes.Unit{works, loops}, true},
		"a third host is in a crash loop": {[]fakes.Unit{works, fails, loops}, true},
		"it works on a third host":        {[]fakes.Unit{works, fails, works}, false},
		"it has failed everywhere":        {[]fakes.Unit{fails, fails}, false},
		"only this host has it":           {[]fakes.Unit{works}, false},
		"it is stopped on the other host": {[]fakes.Unit{works, hasDied}, false},
		"it is not enabled":               {[]fakes.Unit{byHand, fails}, false},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, sshOnly(3), func(t *testing.T, f *rig.Fixture) {
			installNginx(f, tt.units...)
			f.Wait(time.Minute)

			err := f.Reboot("host1")

			require.Equal(t, tt.isBlocked, err != nil, "%v", err)
			require.Equal(t, tt.isBlocked, len(listRebooted(f)) == 0)
		})
	}
}

func TestLastServingHost(t *testing.T) {
	rig.Subtest(t, "an unreachable host does not serve", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true}, fakes.Unit{})
		f.Machine("host3").Crash()

		rig.RequireFailedCheck(t, f.Reboot("host1"), "shared-services")
	})

	rig.Subtest(t, "a large pool is searched to its end", sshOnly(30), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true})
		f.Machine("host9").SetUnit("nginx.service", fakes.Unit{})
		f.Machine("host30").SetUnit("shop.service", fakes.Unit{})
		f.Machine("host1").SetUnit("shop.service", fakes.Unit{})
		f.Machine("host2").SetUnit("shop.service", fakes.Unit{Fails: true})

		require.NoError(t, f.Reboot("host1"))
	})

	rig.Subtest(t, "the last two do not go down together", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{}, fakes.Unit{Fails: true})
		f.Site.Limits.MaxUnavailable = 2

		err := f.RebootWith(rollout.Policy{MaxConcurrent: 2}, "host1", "host2")

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Len(t, listRebooted(f), 1)
	})

	rig.Subtest(t, "its own state must be known", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true})
		f.Fail(fakes.Exec.Command("ncn.service-states"), lifecycle.Unavailable)

		require.Error(t, f.Reboot("host1"))
	})

	rig.Subtest(t, "only a disruption is blocked", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{})
		repair := f.AddFailingCheck(ncn.Return, "host1")
		rig.RequireFailedCheck(t, runRollout(t.Context(), f.Site, "host1"), "sensor")
		repair()
		installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true})
		patch := f.AddAction("patch", ncn.Drained, func(context.Context, ncn.Task) error { return nil })

		require.NoError(t, runRollout(t.Context(), f.Site, "host1"), "the host only has to be verified")
		rig.RequireFailedCheck(t, ncn.Maintain(t.Context(), f.Site.Host("host1"), patch), "shared-services")
	})

	for _, check := range []string{"shared-services", "services"} {
		rig.Subtest(t, "a waiver of "+check, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
			installNginx(f, fakes.Unit{}, fakes.Unit{Fails: true})

			require.NoError(t, f.Reboot("host1", ncn.Waive(check, rig.Reason)))
		})
	}
}

func TestServiceThatFailsElsewhereAfterPlanning(t *testing.T) {
	rig.Subtest(t, "during an action", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{})
		download := f.AddAction("download", ncn.BeforeDisruption, func(context.Context, ncn.Task) error {
			f.Machine("host2").SetUnit("nginx.service", fakes.Unit{Fails: true})
			return nil
		})

		err := f.Reboot("host1", download)

		require.ErrorContains(t, err, "nginx.service has failed on host2")
		require.Empty(t, listRebooted(f))

		f.Machine("host2").SetUnit("nginx.service", fakes.Unit{})

		require.NoError(t, f.Reboot("host1"))
	})

	rig.Subtest(t, "while no process runs the job", sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		installNginx(f, fakes.Unit{}, fakes.Unit{})
		run := rig.StopOpAfter(t, "safe-to-stop", ncn.Reboot, f.Site.Host("host1"))
		f.Machine("host2").SetUnit("nginx.service", fakes.Unit{Fails: true})

		err := rig.ResumeRun(t.Context(), f.Site, run)

		require.ErrorContains(t, err, "nginx.service has failed on host2")
		require.Empty(t, listRebooted(f))
	})
}
