package crowdtest

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/ncnkit/lifecycle/internal/test/level"
)

var (
	seedCount = flag.Int("crowds", 0, "the number of seeds; the default depends on the test level")
	onlySeed  = flag.Int("crowd", 0, "the only seed, whose log is printed")
	showSteps = flag.Bool("crowd.steps", false, "add each step to the log")
)

func listSeeds() (seeds []int) {
	if *onlySeed != 0 {
		return []int{*onlySeed}
	}

	count := cmp.Or(*seedCount, level.Size(3, 20, 60))
	for i := range count {
		seeds = append(seeds, i+1)
	}

	regressions := []int{67, 73, 156, 199, 266, 577, 668, 687, 702, 756, 786, 829} // these seeds found bugs
	for _, seed := range regressions {
		if seed > count {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

func TestCrowds(t *testing.T) {
	var mu sync.Mutex
	counts := map[string]int{}
	t.Cleanup(func() {
		for _, name := range slices.Sorted(maps.Keys(counts)) {
			t.Logf("%6d %s", counts[name], name)
		}
	})

	for _, seed := range listSeeds() {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				sim := newSimulation(t, seed)

				sim.runCrowd()
				sim.followAdvice()

				for _, problem := range slices.Concat(sim.listViolations(), sim.listLeftovers()) {
					t.Errorf("seed %d: %s", seed, problem)
				}
				if t.Failed() || *onlySeed != 0 {
					t.Log(strings.Join(sim.log, "\n"))
				}

				mu.Lock()
				defer mu.Unlock()
				for name, n := range sim.counts {
					counts[name] += n
				}
			})
		})
	}
}
