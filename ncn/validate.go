package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// ValidateArgs configures the validation of a node. The journal keeps it as JSON.
type ValidateArgs struct {
	// Suites are the test suites to run. Default: those that the [Tester] names for the node.
	Suites []string `json:"suites,omitempty"`
	// Timeout limits the time in which failed suites are retried. Default: [Timeouts.Validation].
	Timeout lifecycle.Duration `json:"timeout,omitempty"`
	// Once runs every suite once, without retries. [Validate] then also asks its other checks once.
	Once bool `json:"once,omitempty"`
}

// validate refuses malformed arguments. The receiver may be nil.
func (a *ValidateArgs) validate() error {
	if a == nil {
		return nil
	}
	isContradictory := a.Once && a.Timeout > 0
	if a.Timeout < 0 || isContradictory {
		return lifecycle.Invalid.Errorf(
			"validate has timeout %v and once %v: set a positive timeout, or once, not both",
			a.Timeout, a.Once)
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
	return cmp.Or(time.Duration(a.Timeout), max(ofSite, 0), time.Hour)
}

// Tester runs suites of tests on nodes: see [Platform].Tests and [Validate]. Implementations are
// safe for concurrent use.
//
// Tester may gain methods before v1: see "Compatibility" in docs/limits.md.
type Tester interface {
	// Suites returns the names of at least one suite for the task's node, without I/O.
	Suites(Task) []string
	// Run runs a suite again, and returns the result of each test. Failed tests are no error. The
	// run retries after Unavailable, Timeout, Unknown and a [lifecycle.ExitError].
	Run(ctx context.Context, t Task, suite string) ([]Test, error)
}

// Report is the result of a validation.
type Report struct {
	Host   string  `json:"host"`
	Suites []Suite `json:"suites"`
}

// Failed returns the failed tests, with the names of their suites before the titles.
func (r *Report) Failed() []Test {
	var failed []Test
	for _, s := range r.Suites {
		for _, t := range s.Tests {
			if t.Failed() {
				t.Title = s.Name + ": " + t.Title
				failed = append(failed, t)
			}
		}
	}
	return failed
}

// Passed reports whether every suite has given a response, and no test has failed.
func (r *Report) Passed() bool {
	return len(r.Suites) > 0 && !slices.ContainsFunc(r.Suites, func(s Suite) bool { return !s.hasPassed() })
}

// Test is the result of one test of a suite.
type Test struct {
	Title    string `json:"title"`             // "Kubernetes: all nodes are ready"; default: Resource
	Resource string `json:"resource"`          // the tested property: "Command: k8s_nodes_ready: exit-status"
	Passed   bool   `json:"passed"`            // false for a skipped test too
	Skipped  bool   `json:"skipped,omitempty"` // the test was not run
	// of a failed test: the observation, in one line of at most 500 bytes
	Message  string             `json:"message,omitempty"`
	Duration lifecycle.Duration `json:"duration"`
	// Scope is the subject of the test. Default: [OfNode].
	Scope TestScope `json:"scope,omitempty"`
}

// TestScope is the subject of a [Test]. The scope decides when a failure counts, and whether the
// node is cordoned again. On a storage node, failures of all scopes count at once.
type TestScope string

const (
	// OfNode tests the node alone, and must pass before the uncordon. A later failure cordons the
	// node again.
	OfNode TestScope = ""
	// OfNodeInCluster is like OfNode, but the test uses services of the cluster. A later failure
	// cordons the node again only if no test of the cluster fails too.
	OfNodeInCluster TestScope = "node-in-cluster"
	// OfServingNode tests the node, but may need pods there. A failure counts only while the node
	// is not cordoned. A failure after the uncordon cordons the node again.
	OfServingNode TestScope = "serving-node"
	// OfCluster tests the cluster's nodes or services. A failure counts only while the node is not
	// cordoned, and halts the job without a new cordon.
	OfCluster TestScope = "cluster"
)

// Failed reports whether the test was run and did not pass.
func (t Test) Failed() bool { return !t.Passed && !t.Skipped }

// Suite is the result of one suite.
type Suite struct {
	Name     string `json:"name"`
	Requests int    `json:"requests"` // number of requests
	Tests    []Test `json:"tests"`    // of the last response
	// Err tells why the suite has no result. Problem is its text.
	Err     error  `json:"-"`
	Problem string `json:"problem,omitempty"`
}

// hasPassed also checks Problem, because JSON does not contain Err.
func (s Suite) hasPassed() bool {
	return s.Err == nil && s.Problem == "" && !slices.ContainsFunc(s.Tests, Test.Failed)
}

// ValidationError is the cause of a failed validation. It unwraps to the Err of each suite.
type ValidationError struct {
	Report     *Report            `json:"report"`
	RetriedFor lifecycle.Duration `json:"retriedFor"` // time of the retries; 0 for a single request
}

// ErrorType implements [lifecycle.DurableError].
func (*ValidationError) ErrorType() string { return "ncn.ValidationError" }

// Error names the tests that failed, at most five of them, and the suites that did not respond.
func (e *ValidationError) Error() string {
	failed, total := e.Report.Failed(), 0
	var parts []string
	for _, s := range e.Report.Suites {
		total += len(s.Tests)
		if s.Err != nil {
			parts = append(parts, s.Name+": "+s.Err.Error())
		}
	}
	const maxShown = 5
	for i, t := range failed {
		if i == maxShown {
			parts = append(parts, fmt.Sprintf("and %d more", len(failed)-maxShown))
			break
		}
		parts = append(parts, t.Title+": "+t.Message)
	}
	head := fmt.Sprintf("%d of %d tests failed", len(failed), total)
	if len(failed) == 0 {
		head = "a suite could not be run"
	}
	if e.RetriedFor > 0 {
		head += fmt.Sprintf(", retried for %v", e.RetriedFor)
	}
	advice := "; repair that"
	for _, s := range e.Report.Suites {
		if at := slices.IndexFunc(s.Tests, Test.Failed); at >= 0 {
			advice += fmt.Sprintf(", or waive %q, or all tests", waiveTest+s.Tests[at].Title)
			break
		}
	}
	return head + ": " + strings.Join(parts, "; ") + advice
}

// Unwrap returns the errors of the suites.
func (e *ValidationError) Unwrap() []error {
	var errs []error
	for _, s := range e.Report.Suites {
		if s.Err != nil {
			errs = append(errs, s.Err)
		}
	}
	return errs
}

// UnmarshalJSON also restores the Err of each suite, as the text of its Problem.
func (e *ValidationError) UnmarshalJSON(text []byte) error {
	type fields ValidationError
	if err := json.Unmarshal(text, (*fields)(e)); err != nil {
		return err
	}
	if e.Report == nil {
		return nil
	}
	for i, s := range e.Report.Suites {
		if s.Problem != "" {
			e.Report.Suites[i].Err = errors.New(s.Problem)
		}
	}
	return nil
}
