// Package cores measures the CPU time of the whole machine, for benchmarks whose clients and
// servers share its cores.
package cores

import (
	"os"
	"strconv"
	"strings"
)

// The first line of /proc/stat is "cpu user nice system idle iowait irq softirq …", in ticks.
const (
	idleColumn     = 4
	iowaitColumn   = 5
	softirqColumn  = 7
	ticksPerSecond = 100
)

// BusySeconds returns the seconds that the machine's cores have worked since it started, for all
// programs together. 0 means unknown.
func BusySeconds() float64 {
	text, _ := os.ReadFile("/proc/stat")
	line, _, _ := strings.Cut(string(text), "\n")

	var sum float64
	for i, field := range strings.Fields(line) {
		if i == idleColumn || i == iowaitColumn || i > softirqColumn {
			continue
		}
		if ticks, err := strconv.ParseFloat(field, 64); err == nil {
			sum += ticks / ticksPerSecond
		}
	}
	return sum
}
