// Package cores tells how much processor time a machine spends. A benchmark whose peers share the
// machine needs it to say what is possible.
package cores

import (
	"os"
	"strconv"
	"strings"
)

// BusySeconds returns the seconds that the machine's cores have worked since it started, for all
// programs together. 0 means unknown.
func BusySeconds() float64 {
	text, _ := os.ReadFile("/proc/stat")
	line, _, _ := strings.Cut(string(text), "\n")
	var sum float64
	for i, field := range strings.Fields(line) { // cpu user nice system idle iowait irq softirq …
		ticks, err := strconv.ParseFloat(field, 64)
		if err == nil && i != 4 && i != 5 && i <= 7 {
			sum += ticks / 100
		}
	}
	return sum
}
