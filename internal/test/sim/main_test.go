package sim_test

import (
	"flag"
	"os"
	"runtime/debug"
	"strconv"
	"testing"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // the runs are short, and nothing of them stays
	if flag.Parse(); testing.Short() {
		for name, n := range map[string]int{
			"sim.seeds": 10, "sim.fleets": 1, "sim.upgrades": 1, "sim.replays": 2, "sim.recoveries": 2,
		} {
			if !isFlagSet(name) {
				_ = flag.Lookup(name).Value.Set(strconv.Itoa(n)) // unlike flag.Set, this leaves isFlagSet false
			}
		}
	}
	os.Exit(m.Run())
}
