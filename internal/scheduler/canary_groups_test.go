package scheduler

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func TestPreviewOfCanaryPerGroup(t *testing.T) {
	r := &Rollout{}
	r.Hosts, r.Group = []string{"a1", "a2", "b1", "b2"}, func(host string) string { return host[:1] }
	r.Policy, r.CanaryPerGroup = rollout.Policy{Canary: 1, MaxConcurrent: 9}, true
	sim, err := r.newSimulation(time.Now(), nil)
	require.NoError(t, err)

	for _, host := range r.Hosts {
		started, _ := sim.startHosts()
		require.Equal(t, []string{host}, started)
		sim.endHost(host)
	}
}

func TestGroupWithNothingToDoDoesNotSoak(t *testing.T) {
	for name, isIdle := range map[string]bool{"idle": true, "changed": false} {
		t.Run(name, func(t *testing.T) {
			policy := rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(time.Hour)}}
			now := time.Now()
			s := State{canaryPerGroup: true, Hosts: []HostState{
				{Host: "a1", Group: "a", Started: now, Ended: now, Outcome: lifecycle.OutcomeDone},
				{Host: "b1", Group: "b"},
			}}
			s.Hosts[0].hasNotTestedChange = isIdle

			d := Decide(policy, s, now)

			require.Equal(t, isIdle, d.CheckHealth, d.Reasons)
		})
	}
}

func TestStoredRolloutKeepsItsCanaries(t *testing.T) {
	const released = `"policy":{"canary":1},"hosts":["a1","b1"],"groups":["a","b"]`
	for stored, isCanary := range map[string]bool{released: false, released + `,"canaryPerGroup":true`: true} {
		plan := &journal.PlanRecord{Kind: planKindOfJob(Job{}), Args: []byte("{" + stored + "}")}
		status, err := statusFromRecords([]journal.Record{{Plan: plan}}, nil)
		require.NoError(t, err)

		got, err := status.IsCanary("b1")

		require.NoError(t, err)
		require.Equal(t, isCanary, got, stored)
	}
}

// TestCanaryPerGroup runs a1 to a3 and b1 to b3, and notes what starts together and where the
// health gates are. A host ends as its entry in ends says, or else as done.
func TestCanaryPerGroup(t *testing.T) {
	idle := func(h *HostState) { h.hasNotTestedChange = true }
	deferred := func(h *HostState) { h.Outcome = lifecycle.OutcomeDeferred }
	tests := map[string]struct {
		ends map[string]func(*HostState)
		want string
	}{
		"plain":          {nil, "a1 | a2a3 | b1 | b2b3 "},
		"an idle canary": {map[string]func(*HostState){"b1": idle}, "a1 | a2a3 | b1 b2 | b3 "},
		"an idle group": {
			map[string]func(*HostState){"a1": idle, "a2": idle, "a3": idle}, "a1 a2 a3 | b1 | b2b3 ",
		},
		"no reboot": {
			map[string]func(*HostState){"b1": func(h *HostState) { h.hasSkippedReboot = true }},
			"a1 | a2a3 | b1 | b2 | b3 ",
		},
		"a failed canary, within the budget": {
			map[string]func(*HostState){"b1": func(h *HostState) { h.Outcome = lifecycle.OutcomeFailed }},
			"a1 | a2a3 | b1 ",
		},
		"a deferred group is continued after the next one": {
			map[string]func(*HostState){"a1": deferred, "a2": deferred, "a3": deferred},
			"a1 a2 a3 | b1 | b2b3 continue a1 | a2a3 ",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			args := planArgs{
				Hosts: []string{"a1", "a2", "a3", "b1", "b2", "b3"}, Groups: []string{"a", "a", "a", "b", "b", "b"},
				Policy: rollout.Policy{Canary: 1, MaxConcurrent: 9}, CanaryPerGroup: true,
			}
			args.Policy.Budget.Total = rollout.IntOrPercent{Count: 5}
			s, now, got := args.initialState(), time.Now(), ""
			dec, err := newDecider(args.Policy, &s)
			require.NoError(t, err)

			for range 30 {
				switch d := dec.decideNext(&s, now); {
				case d.State == lifecycle.StateDeferred:
					s.resetDeferredHosts()
					got, tt.ends = got+"continue ", nil
				case d.CheckHealth:
					s.Healthy, got = dec.counts.nextWave, got+"| "
				case len(d.Start) > 0:
					for _, host := range d.Start {
						h := &s.Hosts[s.indexByHost()[host]]
						h.Started, h.Ended, h.Outcome, got = now, now, lifecycle.OutcomeDone, got+host
						if end := tt.ends[host]; end != nil {
							end(h)
						}
					}
					got += " "
				}
			}

			require.Equal(t, tt.want, got)
		})
	}
}
