package scheduler_test

import (
	"flag"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

var decideSeed = flag.Uint64("decide-seed", 0, "run TestDecide with this seed only")

// For random policies and events, Decide starts only hosts that may start, lets none wait without
// need, and ends the rollout.
func TestDecide(t *testing.T) {
	if *decideSeed != 0 {
		m := newRolloutModel(*decideSeed, 1)
		t.Logf("%d hosts, %+v", len(m.hosts), m.policy)
		state := m.run()
		t.Log(state, m.starts)
		require.Empty(t, m.problem)
		return
	}

	began := time.Now()
	runs := level.Size[uint64](300, 3000, 20_000)
	var decisions, hosts int
	ends := map[lifecycle.State]int{}
	seen := map[string]int{}
	for seed := uint64(1); seed <= runs; seed++ {
		m := newRolloutModel(seed, 1)
		m.seen = seen
		ends[m.run()]++
		if m.problem != "" {
			t.Fatalf("seed %d (%d hosts, %+v): %s\nreplay: go test -run TestDecide$ -decide-seed %d", seed,
				len(m.hosts), m.policy, m.problem, seed)
		}
		decisions += m.decisions
		hosts += len(m.hosts)
	}

	t.Logf("%d rollouts, %d hosts, %d decisions in %v: %v, %v", runs, hosts, decisions,
		time.Since(began).Round(time.Millisecond), ends, seen)
	for _, state := range []lifecycle.State{lifecycle.StateDone, lifecycle.StateFailed, lifecycle.StateCanceled} {
		require.NotZero(t, ends[state], "the generated rollouts never ended %s", state)
	}

	if runs < 3000 {
		return // too few to reach the rare rules
	}
	rules := []string{
		"halted", "paused", "out-unknown", "window", "canary", "wave", "soak", "health", "max-concurrent",
		"unavailable", "per-group", "serial", "held", "out",
		"halt: failure budget", "halt: the canary", "halt: the health", "halt: nothing could",
	}
	for _, rule := range rules {
		require.NotZero(t, seen[rule], "the generated rollouts never reached the rule %s", rule)
	}
}

// The order of simultaneous events makes no difference.
func TestDecideOrder(t *testing.T) {
	for seed := uint64(1); seed <= 100; seed++ {
		a, b := newRolloutModel(seed, 1), newRolloutModel(seed, 2)
		ended := []lifecycle.State{a.run(), b.run()}
		require.Equal(t, ended[0], ended[1], "seed %d", seed)
		require.Empty(t, cmp.Diff(a.starts, b.starts), "seed %d", seed)
	}
}
