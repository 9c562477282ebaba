package standalone_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// submit creates the job without running it, so that hosts can die before it starts. If it is
// blocked, it halts after an hour.
func (s *shop) submit() {
	s.PollLessOften()
	s.Site.Limits.DisruptionDeadline = time.Hour
	_, err := s.Jobs().Submit(s.T.Context(), s.spec, job.WithID("january"))
	require.NoError(s.T, err)
}

// runAndSkip runs the job, and skips a host after ten minutes.
func (s *shop) runAndSkip(host string) error {
	time.AfterFunc(
		10*time.Minute,
		func() { assert.NoError(s.T, s.Jobs().Skip(s.T.Context(), "january", host, "dead")) },
	)
	return s.run()
}

func TestJobGoesOnAfterAHostThatWasAlreadyDeadIsSkipped(t *testing.T) {
	policies := map[string]rollout.Policy{
		"the default limit": {},
		"an explicit limit": {MaxUnavailable: rollout.IntOrPercent{Count: 1}},
	}
	for name, policy := range policies {
		inShop(t, name, func(t *testing.T, s *shop) {
			s.spec.Op, s.spec.Policy = ncn.OpMaintain, policy
			s.submit()
			s.Machine("host2").Crash()

			require.NoError(t, s.runAndSkip("host2"))

			require.Equal(t, []string{"+host3", "-host3", "+host4", "-host4", "+host1", "-host1"}, s.log)
		})
	}
}

func TestSkipHidesNoOutage(t *testing.T) {
	inShop(t, "of another host", func(t *testing.T, s *shop) {
		s.spec.Op, s.spec.Policy = ncn.OpMaintain, rollout.Policy{}
		s.submit()
		s.Machine("host1").Crash()
		s.Machine("host2").Crash()

		require.Regexp(t, `host1 \(unreachable: .*skip or exclude it\)`, s.runAndSkip("host2"))

		require.Empty(t, s.log)
	})
	inShop(t, "of a locked host", func(t *testing.T, s *shop) {
		s.spec.Op, s.spec.Policy = ncn.OpMaintain, rollout.Policy{}
		s.BreakFirmware("host2")
		s.Machine("host2").Crash()
		s.submit()

		require.ErrorContains(t, s.runAndSkip("host2"), "host2")

		s.requireUntouched("host1", "host3", "host4")
	})
	inShop(t, "in a oneAtATime group", func(t *testing.T, s *shop) {
		s.spec.Op, s.spec.Policy = ncn.OpMaintain, rollout.Policy{}
		s.Site.Groups = map[string]ncn.Group{"db": {}, "web": {After: []string{"db"}, OneAtATime: true}}
		s.submit()
		s.Machine("host2").Crash()

		require.ErrorContains(t, s.runAndSkip("host2"), "host2 of the same group is not in service")

		s.requireUntouched("host1")
	})
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3}
	layout.Groups = map[string]string{"worker1": "a", "worker2": "b"}
	rig.Subtest(t, "of a Kubernetes node", layout, func(t *testing.T, f *rig.Fixture) {
		s := newShop(f, map[string]ncn.Group{"b": {After: []string{"a"}}})
		s.spec = ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"worker1", "worker2"}}
		s.submit()
		f.Machine("worker2").Crash()
		f.Wait(5 * time.Minute)

		err := s.runAndSkip("worker2")

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.Empty(t, s.log)
	})
}
