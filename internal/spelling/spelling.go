// Package spelling compares names, to find the one that a user meant.
package spelling

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// Suggest returns the next step for an error about a name that is not among the defined ones.
func Suggest(name string, defined []string) string {
	if len(defined) == 0 {
		return "define it first"
	}
	if nearest, ok := Nearest(name, defined); ok {
		return fmt.Sprintf("did you mean %q?", nearest)
	}
	return "choose from " + printable.JoinNames(defined)
}

// Nearest returns the first of the most similar names, and whether it is similar enough to suggest.
func Nearest(name string, defined []string) (nearest string, ok bool) {
	if len(defined) == 0 {
		return "", false
	}
	distance := func(other string) int { return Distance(strings.ToLower(name), strings.ToLower(other)) }
	nearest = slices.MinFunc(defined, func(a, b string) int { return distance(a) - distance(b) })
	return nearest, 2*distance(nearest) <= max(len(name), len(nearest))
}

// Distance returns the Levenshtein distance between a and b.
func Distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
