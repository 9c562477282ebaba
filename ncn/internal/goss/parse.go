// Package goss runs the test suites of a node, and reads the answers of goss.
package goss

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// Answer is the result of one run of a suite.
type Answer struct {
	Tests []Test
	// Requested is the time of the request, and Started the time of the first test, both by the
	// node's own clock. If Started is before Requested, the answer is from a cache. A zero Started
	// means unknown: goss before 0.4 has no times.
	Requested, Started time.Time
}

// Test is the result of one test of a suite.
type Test struct {
	Title    string `json:"title"`             // "Kubernetes: all nodes are ready"; default: Resource
	Resource string `json:"resource"`          // the tested property: "Command: k8s_nodes_ready: exit-status"
	Passed   bool   `json:"passed"`            // false for a skipped test too
	Skipped  bool   `json:"skipped,omitempty"` // the test was not run
	// of a failed test: the observation, in one line of at most 500 bytes
	Message  string        `json:"message,omitempty"`
	Duration time.Duration `json:"took"` // nanoseconds
}

// Failed reports whether the test was run and did not pass.
func (t Test) Failed() bool { return !t.Passed && !t.Skipped }

// Limits for the answer of goss. The largest suite of CSM has some 300 tests.
const (
	maxOutputSize = 8 << 20 // bytes
	maxTests      = 10_000
	maxTitle      = 200 // bytes
	maxResource   = 300
	maxMessage    = 500
)

// gossAnswer is the output of `goss validate --format json` and `goss serve --format json` (goss
// v0.3 and v0.4), as far as it is used here. Required fields are pointers.
type gossAnswer struct {
	Results []gossResult `json:"results"`
	Summary *struct {
		Count  *int `json:"test-count"`
		Failed *int `json:"failed-count"`
	} `json:"summary"`
}

type gossResult struct {
	Successful *bool           `json:"successful"`
	Skipped    bool            `json:"skipped"`
	Result     int             `json:"result"` // 0 passed, 1 failed, 2 skipped
	Title      string          `json:"title"`
	Type       string          `json:"resource-type"`
	ID         string          `json:"resource-id"`
	Property   string          `json:"property"`
	Summary    string          `json:"summary-line"`
	Err        json.RawMessage `json:"err"`
	Duration   time.Duration   `json:"duration"`
	Start      string          `json:"start-time"`
	Matcher    struct {
		Message string `json:"message"`
	} `json:"matcher-result"`
}

// Parse reads the output of goss with --format json. Parse removes secrets from the messages,
// before they are shortened, so that no part of a secret is left.
func Parse(text []byte, secrets ...lifecycle.Secret) (Answer, error) {
	var a gossAnswer
	fail := func(format string, args ...any) (Answer, error) {
		return Answer{}, lifecycle.Internal.Errorf("this is not the answer of goss: "+format, args...)
	}
	switch {
	case len(text) > maxOutputSize:
		return fail("it has more than %d bytes", maxOutputSize)
	case json.Unmarshal(bytes.TrimSpace(text), &a) != nil: // its error would quote what was there
		return fail("no JSON, or JSON with another structure")
	case a.Summary == nil || a.Summary.Count == nil || a.Summary.Failed == nil:
		return fail("it has no summary")
	case len(a.Results) > maxTests:
		return fail("it has %d tests", len(a.Results))
	case *a.Summary.Count != len(a.Results):
		return fail("its summary counts %d tests, and it has %d", *a.Summary.Count, len(a.Results))
	}
	var answer Answer
	failed := 0
	for _, r := range a.Results {
		if r.Successful == nil {
			return fail("a test does not say whether it was successful")
		}
		t := r.toTest(func(s string) string { return redactSecrets(s, secrets...) })
		if !t.Skipped {
			answer.recordEarliestStart(r.Start)
		}
		if t.Failed() {
			failed++
		}
		answer.Tests = append(answer.Tests, t)
	}
	if failed < *a.Summary.Failed {
		return fail("its summary counts %d failed tests, and it has %d", *a.Summary.Failed, failed)
	}
	if err := answer.checkHasTests(); err != nil {
		return Answer{}, err
	}
	return answer, nil
}

// checkHasTests refuses an answer without a test that was run, because an empty suite does not
// prove that the node is healthy.
func (a Answer) checkHasTests() error {
	if slices.ContainsFunc(a.Tests, func(t Test) bool { return !t.Skipped }) {
		return nil
	}
	return lifecycle.Internal.Errorf("none of the suite's %d tests was run: look at the suite's file and its variables",
		len(a.Tests))
}

// recordEarliestStart records the earliest start, and ignores malformed times.
func (a *Answer) recordEarliestStart(start string) {
	at, err := time.Parse(time.RFC3339Nano, start)
	if err != nil || at.Year() <= 1970 {
		return
	}
	if a.Started.IsZero() || at.Before(a.Started) {
		a.Started = at.UTC()
	}
}

func (r gossResult) toTest(clean func(string) string) Test {
	var parts []string
	for _, part := range []string{r.Type, r.ID, r.Property} {
		if part = printable.SanitizeLine(clean(part), maxResource); part != "" {
			parts = append(parts, part)
		}
	}
	t := Test{
		Title:    printable.SanitizeLine(clean(r.Title), maxTitle),
		Resource: printable.SanitizeLine(strings.Join(parts, ": "), maxResource), Duration: max(0, r.Duration),
	}
	if t.Title == "" {
		t.Title = t.Resource
	}
	broken := len(r.Err) > 0 && string(r.Err) != "null"
	t.Skipped = r.Skipped || r.Result == 2
	t.Passed = *r.Successful && r.Result == 0 && !t.Skipped && !broken
	if broken || !*r.Successful || r.Result == 1 { // in spite of the other fields
		t.Skipped = false
	}
	if t.Failed() {
		t.Message = r.failureMessage(clean)
	}
	return t
}

func (r gossResult) failureMessage(clean func(string) string) string {
	var err string
	if json.Unmarshal(r.Err, &err) != nil {
		err = ""
	}
	for _, s := range []string{r.Summary, err, r.Matcher.Message} {
		if s = printable.SanitizeLine(clean(s), maxMessage); s != "" {
			return s
		}
	}
	return "goss gives no reason"
}
