package runnertest

import "github.com/ncnkit/lifecycle"

// CheckNames returns the names of all checks.
func CheckNames() (names []string) {
	for _, c := range listChecks() {
		names = append(names, c.name)
	}
	return names
}

// RunCheck runs only the named check.
func RunCheck(tb lifecycle.TB, h Harness, name string) {
	for _, c := range listChecks() {
		if c.name == name {
			c.runOn(tb, h)
		}
	}
}
