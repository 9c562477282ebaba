// Package termtest shows tests what a terminal displays.
package termtest

import (
	"regexp"
	"strconv"
	"strings"
)

// Render returns the rows that a terminal of the given width shows after it has received output,
// including the rows that have scrolled away. It obeys the only control sequence that ncnctl moves
// the cursor with: CPL followed by ED, from ECMA-48.
func Render(output string, width int) (rows []string) {
	eraseRows := regexp.MustCompile(`^\x1b\[(\d+)F\x1b\[J`)
	for line := range strings.Lines(output) {
		for m := eraseRows.FindStringSubmatch(line); m != nil; m = eraseRows.FindStringSubmatch(line) {
			erased, _ := strconv.Atoi(m[1])
			rows = rows[:len(rows)-erased]
			line = line[len(m[0]):]
		}
		if line == "" {
			break
		}

		runes := []rune(strings.TrimRight(line, "\r\n"))
		for ; len(runes) > width; runes = runes[width:] {
			rows = append(rows, string(runes[:width]))
		}
		rows = append(rows, string(runes))
	}
	return rows
}
