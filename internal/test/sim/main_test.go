package sim_test

import (
	"flag"
	"os"
	"runtime/debug"
	"strconv"
	"testing"

	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // the runs are short, and keep no memory alive
	flag.Parse()

	defaults := map[string]int{
		"sim.seeds":      level.Size(10, 60, 600),
		"sim.fleets":     level.Size(1, 6, 60),
		"sim.upgrades":   level.Size(1, 2, 20),
		"sim.replays":    level.Size(2, 20, 200),
		"sim.recoveries": level.Size(2, 6, 12),
	}
	for name, n := range defaults {
		if !isFlagSet(name) {
			_ = flag.Lookup(name).Value.Set(strconv.Itoa(n)) // unlike flag.Set, this leaves isFlagSet false
		}
	}

	os.Exit(m.Run())
}
