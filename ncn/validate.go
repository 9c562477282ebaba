package ncn

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// ValidateArgs configures the validation of a node. The journal keeps it as JSON.
type ValidateArgs struct {
	// Suites are the test suites to run. Default: those that the [Tester] names for the node.
	Suites []string `json:"suites,omitempty"`
	// Seconds limits the time in which failed suites are retried. Default: [Timeouts.Validation].
	Seconds int `json:"seconds,omitempty"`
	// Once runs every suite once, without retries.
	Once bool `json:"once,omitempty"`
}

// validate refuses malformed arguments. The receiver may be nil.
func (a *ValidateArgs) validate() error {
	if a == nil {
		return nil
	}
	if a.Seconds < 0 || a.Once && a.Seconds > 0 {
		return lifecycle.Invalid.Errorf(
			"validate has seconds %d and once %v: set a positive number of seconds, or once, not both",
			a.Seconds, a.Once)
	}
	for i, name := range a.Suites {
		switch {
		case !suiteNamePattern.MatchString(name):
			return lifecycle.Invalid.Errorf(
				"%.100q is not the name of a suite: use lower-case letters, digits and hyphens", name)
		case slices.Contains(a.Suites[:i], name):
			return lifecycle.Invalid.Errorf("the suite %s is named twice", name)
		}
	}
	return nil
}

var suiteNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,99}$`)

// retryWindow returns the time in which failed suites are retried.
func (a ValidateArgs) retryWindow(ofSite time.Duration) time.Duration {
	if a.Once {
		return 0
	}
	return cmp.Or(time.Duration(a.Seconds)*time.Second, max(ofSite, 0), time.Hour)
}

// Tester runs suites of tests on nodes: see [Platform].Tests and [Validate]. Implementations are
// safe for concurrent use.
type Tester interface {
	// Suites returns the names of at least one suite for the task's node, without I/O.
	Suites(Task) []string
	// Run runs a suite anew, and returns the result of each test. Failed tests are no error. The
	// run retries after Unavailable, Timeout, Unknown and a [lifecycle.ExitError].
	Run(ctx context.Context, t Task, suite string) ([]Test, error)
}
