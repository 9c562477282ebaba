package goss

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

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

// Passed reports whether every suite has given a current answer, and no test has failed.
func (r *Report) Passed() bool {
	return len(r.Suites) > 0 && !slices.ContainsFunc(r.Suites, func(s Suite) bool { return !s.hasPassed() })
}

// Suite is the result of one suite.
type Suite struct {
	Name     string `json:"name"`
	Requests int    `json:"asked"` // number of requests
	Tests    []Test `json:"tests"` // of the last answer
	// Err tells why the last answer does not count, such as a [StaleError], or why there is none.
	// Problem is its text.
	Err     error  `json:"-"`
	Problem string `json:"problem,omitempty"`
}

// hasPassed also checks Problem, because JSON does not contain Err.
func (s Suite) hasPassed() bool {
	return s.Err == nil && s.Problem == "" && !slices.ContainsFunc(s.Tests, Test.Failed)
}

// isStale reports whether the last answer was from a cache.
func (s Suite) isStale() bool { return errors.As(s.Err, new(*StaleError)) }

// ValidationError is the cause of a failed validation. It unwraps to the Err of each suite.
type ValidationError struct {
	Report     *Report
	RetriedFor time.Duration // time of the retries; 0 for a single request
}

// Error names the tests that failed, at most five of them, and the suites that did not answer.
func (e *ValidationError) Error() string {
	failed, total := e.Report.Failed(), 0
	var parts []string
	for _, s := range e.Report.Suites {
		total += len(s.Tests)
		if s.Err != nil {
			parts = append(parts, s.Name+": "+s.Err.Error())
		}
	}
	const most = 5
	for i, t := range failed {
		if i == most {
			parts = append(parts, fmt.Sprintf("and %d more", len(failed)-most))
			break
		}
		parts = append(parts, t.Title+": "+t.Message)
	}
	head := fmt.Sprintf("%d of %d tests failed", len(failed), total)
	if total == 0 {
		head = "no test was run"
	}
	if e.RetriedFor > 0 {
		head += fmt.Sprintf(", retried for %v", e.RetriedFor)
	}
	return head + ": " + strings.Join(parts, "; ") + "; repair the node, and validate it again"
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

// StaleError is the error of a suite whose answer is from a cache, and older than the validation.
// By default, goss serve keeps answers for 5 s, and with --cache 0s for ever.
type StaleError struct {
	Suite   string
	Started time.Time // when the tests ran
	Since   time.Time // earliest accepted time; both by the node's clock
}

// Error tells the age of the answer, and how to change the cache.
func (e *StaleError) Error() string {
	return fmt.Sprintf("the tests ran at %s, before the request at %s: the answer is from a cache; "+
		"start goss serve with a --cache such as 1s, because 0s keeps answers for ever",
		e.Started.UTC().Format(time.RFC3339), e.Since.UTC().Format(time.RFC3339))
}
