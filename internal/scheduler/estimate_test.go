package scheduler

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

func TestEstimate(t *testing.T) {
	const minute = time.Minute
	now := time.Date(2026, time.March, 3, 8, 0, 0, 0, time.UTC)
	done := HostState{Outcome: lifecycle.OutcomeDone, Started: now.Add(-14 * minute), Ended: now.Add(-4 * minute)}
	idle := HostState{Outcome: lifecycle.OutcomeDone, Started: now, Ended: now, Idle: true}
	runningFor := func(d time.Duration) HostState { return HostState{Started: now.Add(-d)} }
	waiting := HostState{}
	soak := rollout.Waves{Soak: lifecycle.Duration(30 * minute)}

	tests := map[string]struct {
		policy rollout.Policy
		state  State
		want   Estimate
	}{
		"no node is done": {state: State{Hosts: []HostState{idle, waiting}}},
		"one at a time": {
			state: State{Hosts: []HostState{done, runningFor(minute), waiting}}, want: Estimate{Left: 19 * minute},
		},
		"during a soak": {
			policy: rollout.Policy{Waves: soak}, state: State{Hosts: []HostState{done, waiting, waiting}},
			want: Estimate{Left: (26 + 10 + 30 + 10) * minute},
		},
		"before a soak": {
			policy: rollout.Policy{Waves: soak}, state: State{Hosts: []HostState{done, runningFor(minute), waiting}},
			want: Estimate{Left: (9 + 30 + 10) * minute},
		},
		"only the canary soaks": {
			policy: rollout.Policy{Canary: 1, Waves: soak, MaxConcurrent: 2},
			state:  State{Hosts: []HostState{done, waiting, waiting, waiting}},
			want:   Estimate{Left: (26 + 20) * minute},
		},
		"job-level work": {
			state: State{Hosts: []HostState{done, waiting, {Host: PostKubernetes}, {Host: rollout.AfterJob}}},
			want:  Estimate{Left: 10 * minute},
		},
		"the last node is late": {
			state: State{Hosts: []HostState{done, runningFor(11 * minute)}}, want: Estimate{Overdue: true},
		},
		"another node is stalled": {
			state: State{Hosts: []HostState{done, runningFor(time.Hour), waiting}},
			want:  Estimate{Left: 10 * minute, Overdue: true},
		},
		"paused":  {state: State{Hosts: []HostState{done, waiting}, Paused: "by bob"}},
		"held":    {state: State{Hosts: []HostState{done, waiting, {Held: "by bob"}}}},
		"blocked": {state: State{Hosts: []HostState{done, waiting}, Blocker: BlockReason{Detail: "unhealthy"}}},
		"the window closes first": {
			policy: rollout.Policy{Windows: []rollout.Window{{Start: "07:00", End: "08:05"}}},
			state:  State{Hosts: []HostState{done, waiting, waiting}},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.want, Status{Policy: tt.policy, Hosts: tt.state}.Estimate(now))
		})
	}
}
