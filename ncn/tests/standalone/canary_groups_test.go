package standalone_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// inMixedPool runs a test with a canary for the web servers host1, host3 and host5, and another for
// host2, host4 and host6, which have no group.
func inMixedPool(t *testing.T, name string, test func(*testing.T, *shop)) {
	layout := sshOnly(6)
	layout.Groups = map[string]string{"host1": "web", "host3": "web", "host5": "web"}
	rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		s := newShop(f, nil)
		f.MarkRebootRequired()
		f.HandleCommand("condition.always", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			if m.BootCount() > 1 { // the reboot has cleared the condition
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})
		s.spec.If, s.spec.Policy.Canary = f.Spec.If, 1
		s.spec.Policy.Waves = rollout.Waves{Soak: lifecycle.Duration(30 * time.Minute)}
		test(t, s)
	})
}

func listWaves(p job.Preview) (waves [][]string) {
	for _, slot := range p.Schedule.Hosts {
		if slot.Wave > len(waves) {
			waves = append(waves, nil)
		}
		waves[len(waves)-1] = append(waves[len(waves)-1], slot.Host)
	}
	return waves
}

func TestCanaryForEachGroup(t *testing.T) {
	inMixedPool(t, "the preview", func(t *testing.T, s *shop) {
		preview, err := s.Jobs().Preview(t.Context(), s.spec)

		require.NoError(t, err)
		require.Equal(t, [][]string{{"host1"}, {"host3", "host5"}, {"host2"}, {"host4", "host6"}}, listWaves(preview))
	})
	inMixedPool(t, "the second canary fails within the budget", func(t *testing.T, s *shop) {
		s.spec.Policy.Budget.Total.Count = 3
		s.AddFailingCheck(ncn.Return, "host2")

		require.ErrorContains(t, s.run(), "the canary host2 failed")

		s.requireBefore("host5", "host2")
		s.requireUntouched("host4", "host6")
	})
	inMixedPool(t, "a timer soaks the second canary", func(t *testing.T, s *shop) {
		canary := s.Machine("host2")
		canary.SetUnit("shop.service", fakes.Unit{})
		s.OnCall(func(call fakes.Call) error {
			if call.Host == "host2" && call.Name == "ncn.reboot" {
				time.AfterFunc(20*time.Minute, canary.Reboot)
			}
			return nil
		}, nil)
		timer := ncn.Timer{Site: s.Site, Spec: s.spec}

		_, err := timer.Run(t.Context())
		require.ErrorContains(t, err, "host2")
		timer.Site = s.SiteWithOtherJournal()
		_, err = timer.Run(t.Context())

		require.ErrorAs(t, err, new(*ncn.TimerBlockedError), "the lock table has the failed soak")
		s.requireUntouched("host4", "host6")
	})
	inMixedPool(t, "a timer keeps a troubled host with its group", func(t *testing.T, s *shop) {
		repair := s.AddFailingCheck(ncn.Disruption, s.spec.Hosts[:2]...)
		timer := ncn.Timer{Site: s.Site, Spec: s.spec}
		_, _ = timer.Run(t.Context()) // defers host1 and host2
		repair()
		s.MarkRebootRequired() // the rebooted hosts are due again

		preview, err := timer.Preview(t.Context())

		require.NoError(t, err)
		require.Equal(t, [][]string{{"host3"}, {"host5", "host1"}, {"host4"}, {"host6", "host2"}}, listWaves(preview))
	})
}
