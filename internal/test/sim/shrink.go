package sim

import (
	"slices"
	"testing"

	"github.com/ncnkit/lifecycle/fakes"
)

// Shrink repeats a failed run with fewer nodes and faults, as long as the same invariant breaks.
// Shrink returns the smallest run, with the invariants checked after each call.
func Shrink(t *testing.T, r Result) Result {
	t.Helper()
	if len(r.Violations) == 0 {
		return r
	}

	invariant := r.Violations[0].Invariant
	stillFails := func(cfg Config) bool {
		if got := Run(t, cfg); got.Violated(invariant) {
			r = got
			return true
		}
		return false
	}

	cfg := r.Config
	cfg.FaultHorizon = cfg.withDefaults().FaultHorizon // FaultHorizon must not change with the layout
	for _, layout := range smallerLayouts(cfg.Layout) {
		fewer := cfg
		fewer.Layout = layout
		if stillFails(fewer) {
			cfg = fewer
			break
		}
	}

	for _, f := range slices.Backward(slices.Clone(r.Faults)) {
		fewer := cfg
		fewer.SkipFaults = append(slices.Clone(cfg.SkipFaults), f.Number)
		if stillFails(fewer) {
			cfg = fewer
		}
	}

	cfg.CheckEvery = 1
	stillFails(cfg)
	return r
}

// smallerLayouts returns layouts with fewer nodes, the smallest first.
func smallerLayouts(l fakes.Layout) []fakes.Layout {
	var all []fakes.Layout
	for n := 1; n < l.Workers; n++ {
		fewer := l
		fewer.Workers = n
		all = append(all, fewer)
	}
	return all
}
