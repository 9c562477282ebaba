package ncn

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/goss"
)

// ValidateArgs configures the validation of a node. The journal keeps it as JSON.
type ValidateArgs struct {
	// Suites are the test suites to run. Suites named ncn-upgrade-tests-* run over SSH, all others
	// through Site.Goss. Default: ncn-healthcheck-ROLE and ncn-upgrade-tests-ROLE for the node's
	// role, if the site has the transport for them. The suites ncn-healthcheck-ROLE-single test the
	// whole cluster, and run only if they are named.
	Suites []string `json:"suites,omitempty"`
	// Seconds limits the time in which failed suites are retried. Default: [Timeouts.Validation].
	Seconds int `json:"seconds,omitempty"`
	// Once runs every suite once, without retries. An answer from the cache of goss is asked for
	// again when the cache has expired, at most 6 s later.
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
				"%.100q is not the name of a suite: want one such as ncn-healthcheck-worker", name)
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

// SwitchAdmin is the name of the switch administrator's password in Site.Credentials. Without it,
// the tests that need it fail.
const SwitchAdmin = goss.SwitchAdmin

// Goss runs suites of tests on nodes, for [Validate]. On a CSM site, each node has a server for
// that, goss-servers. Implementations are safe for concurrent use.
//
// Check runs the suite on the node, and returns the result of each test. Failed tests are no error.
// NotFound: the node has no such suite. Unavailable: the server does not answer now, for example
// because it is starting.
type Goss interface {
	Check(ctx context.Context, node lifecycle.Node, suite string) (Answer, error)
}

type (
	// Answer is the result of one run of a suite: Tests, and by the node's own clock the times
	// Requested (of the request) and Started (of the first test; zero if unknown).
	Answer = goss.Answer
	// Test is the result of one test: Title, Resource, Passed, Skipped, Message (of a failure),
	// Duration, and the method Failed.
	Test = goss.Test
	// Report is the result of a validation: Host and Suites. Its method Passed gives the verdict,
	// and Failed lists the failed tests.
	Report = goss.Report
	// Suite is the result of one suite: Name, the number of Requests, the Tests of the last
	// answer, and Err, which tells why that answer does not count. Problem is the text of Err.
	Suite = goss.Suite
	// ValidationError is the cause of a failed validation, with its Report, and RetriedFor, the
	// time for which the suites were retried. It unwraps to the Err of each suite.
	ValidationError = goss.ValidationError
	// StaleError is the error of a Suite whose answer is from a cache: the tests Started before
	// Since.
	StaleError = goss.StaleError
)

// ParseGoss parses the output of goss with --format json. The caller sets Requested. Output that is
// not from goss, that contradicts itself, or without a test that was run is Internal.
func ParseGoss(text []byte) (Answer, error) { return goss.Parse(text) }
