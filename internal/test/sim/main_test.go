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
			"sim.seeds": 60, "sim.fleets": 6, "sim.upgrades": 2, "sim.replays": 10, "sim.recoveries": 4,
		} {
			if !isFlagSet(name) {
				_ = flag.Lookup(name).Value.Set(strconv.Itoa(n)) // unlike flag.Set, this leaves isFlagSet false
			}
		}
	}
	os.Exit(m.Run())
}
