package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// ValidateArgs configures the validation of a node.
type ValidateArgs struct {
	// Suites are the test suites to run. Default: those chosen by the [Tester].
	Suites []string `json:"suites,omitempty"`
	// Timeout is how long failed suites are retried. Default: [Timeouts.Validation].
	Timeout lifecycle.Duration `json:"timeout,omitempty"`
	// Once runs each suite once, without retries. In [Validate], it also applies to the other
	// checks.
	Once bool `json:"once,omitempty"`
}

// validate rejects malformed arguments. The receiver may be nil.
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

// retryWindow returns how long failed suites are retried.
func (a ValidateArgs) retryWindow(siteTimeout time.Duration) time.Duration {
	if a.Once {
		return 0
	}
	return cmp.Or(time.Duration(a.Timeout), max(siteTimeout, 0), time.Hour)
}

// Tester runs test suites on nodes, and must be safe for concurrent use. It may gain methods before
// v1: see "Compatibility" in docs/limits.md.
type Tester interface {
	// Suites returns the names of at least one suite for the task's node, without I/O.
	Suites(Task) []string
	// Run runs a suite and returns each test's result. A failed test is not an error. Unavailable,
	// Timeout, Unknown and [lifecycle.ExitError] are retried.
	Run(ctx context.Context, t Task, suite string) ([]Test, error)
}

// Report is the result of a validation.
type Report struct {
	Host   string  `json:"host"`
	Suites []Suite `json:"suites"`
}

// Failed returns the failed tests, with each title prefixed by its suite's name.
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

// Passed reports whether every suite ran and no test failed.
func (r *Report) Passed() bool {
	return len(r.Suites) > 0 && !slices.ContainsFunc(r.Suites, func(s Suite) bool { return !s.hasPassed() })
}

// Test is the result of one test of a suite.
type Test struct {
	Title    string `json:"title"`             // "Kubernetes: all nodes are ready"; default: Resource
	Resource string `json:"resource"`          // the tested property: "Command: k8s_nodes_ready: exit-status"
	Passed   bool   `json:"passed"`            // false for a skipped test too
	Skipped  bool   `json:"skipped,omitempty"` // the test was not run
	// Message describes a failure, in one line of at most 500 bytes.
	Message  string             `json:"message,omitempty"`
	Duration lifecycle.Duration `json:"duration"`
	// Scope is the subject of the test. Default: [OfNode].
	Scope TestScope `json:"scope,omitempty"`
}

// TestScope is what a [Test] covers. It determines when a failure counts, and whether it cordons
// the node again. On a storage node, all failures count immediately.
type TestScope string

const (
	// OfNode tests the node alone, and must pass before the uncordon. A later failure cordons the
	// node again.
	OfNode TestScope = ""
	// OfNodeInCluster is like OfNode, but a later failure cordons the node only if the OfCluster
	// tests pass.
	OfNodeInCluster TestScope = "node-in-cluster"
	// OfServingNode is like OfNode, but may need pods on the node, so it counts only after the
	// uncordon.
	OfServingNode TestScope = "serving-node"
	// OfCluster tests the cluster. It counts only after the uncordon, and a failure halts the job
	// without cordoning the node.
	OfCluster TestScope = "cluster"
)

// Failed reports whether the test was run and did not pass.
func (t Test) Failed() bool { return !t.Passed && !t.Skipped }

// Suite is the result of one suite.
type Suite struct {
	Name     string `json:"name"`
	Requests int    `json:"requests"` // how often the suite was run
	Tests    []Test `json:"tests"`    // from the last attempt
	// Err is why the suite has no result. Problem is its text.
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
	RetriedFor lifecycle.Duration `json:"retriedFor"` // 0 without retries
}

// ErrorType implements [lifecycle.DurableError].
func (*ValidationError) ErrorType() string { return "ncn.ValidationError" }

// Error lists the suites that could not run and then the failed tests, up to five in all.
func (e *ValidationError) Error() string {
	failed := e.Report.Failed()
	total := 0
	var parts []string
	for _, s := range e.Report.Suites {
		total += len(s.Tests)
		if s.Err != nil {
			parts = append(parts, s.Name+": "+s.Err.Error())
		}
	}

	for _, t := range failed {
		parts = append(parts, t.Title+": "+t.Message)
	}

	head := fmt.Sprintf("%d of %d tests failed", len(failed), total)
	if len(failed) == 0 {
		head = "a suite could not be run"
	}
	if e.RetriedFor > 0 {
		head += fmt.Sprintf(", retried for %v", e.RetriedFor)
	}

	advice := "; fix the cause"
	for _, s := range e.Report.Suites {
		if index := slices.IndexFunc(s.Tests, Test.Failed); index >= 0 {
			advice += fmt.Sprintf(", or waive %q, or all tests", waiveTest+s.Tests[index].Title)
			break
		}
	}
	return head + ": " + printable.JoinReasons(parts) + advice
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

// UnmarshalJSON also restores each suite's Err from its Problem.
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
