package csm

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn"
)

// Limits on goss output. CSM's largest suite has about 300 tests.
const (
	maxOutputSize = 8 << 20 // bytes
	maxTests      = 10_000
	maxTitle      = 200 // bytes
	maxResource   = 300
	maxMessage    = 500
)

// gossResponse holds the needed fields of the output of `goss validate --format json` (goss v0.3
// and v0.4). Required fields are pointers.
type gossResponse struct {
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
	Matcher    struct {
		Message string `json:"message"`
	} `json:"matcher-result"`
}

// parseGoss parses the JSON output of goss. It redacts the secret from messages before truncating
// them, so that no part of the secret survives.
func parseGoss(text []byte, secret lifecycle.Secret) ([]ncn.Test, error) {
	var a gossResponse
	fail := func(format string, args ...any) ([]ncn.Test, error) {
		return nil, lifecycle.Internal.Errorf("this is not the output of goss: "+format, args...)
	}
	if len(text) > maxOutputSize {
		return fail("it has more than %d bytes", maxOutputSize)
	}
	if err := json.Unmarshal(bytes.TrimSpace(text), &a); err != nil {
		// The decoder's error is omitted because it could quote the secret.
		return fail("no JSON, or JSON with another structure")
	}

	switch {
	case a.Summary == nil || a.Summary.Count == nil || a.Summary.Failed == nil:
		return fail("it has no summary")
	case len(a.Results) > maxTests:
		return fail("it has %d tests", len(a.Results))
	case *a.Summary.Count != len(a.Results):
		return fail("its summary counts %d tests, but it has %d", *a.Summary.Count, len(a.Results))
	}
	var tests []ncn.Test
	failed := 0
	for _, r := range a.Results {
		if r.Successful == nil {
			return fail("a test does not say whether it was successful")
		}
		t := r.toTest(secret.Redact)
		if t.Failed() {
			failed++
		}
		tests = append(tests, t)
	}
	if failed < *a.Summary.Failed {
		return fail("its summary counts %d failed tests, but it has %d", *a.Summary.Failed, failed)
	}
	return tests, nil
}

func (r gossResult) toTest(clean func(string) string) ncn.Test {
	parts := make([]string, 0, 3)
	for _, part := range []string{r.Type, r.ID, r.Property} {
		if part = printable.SanitizeLine(clean(part), maxResource); part != "" {
			parts = append(parts, part)
		}
	}

	t := ncn.Test{
		Title:    printable.SanitizeLine(clean(r.Title), maxTitle),
		Resource: printable.SanitizeLine(strings.Join(parts, ": "), maxResource),
		Duration: lifecycle.Duration(max(0, r.Duration)),
	}
	if t.Title == "" {
		t.Title = t.Resource
	}

	broken := len(r.Err) > 0 && string(r.Err) != "null"
	t.Skipped = r.Skipped || r.Result == 2
	t.Passed = *r.Successful && r.Result == 0 && !t.Skipped && !broken
	if broken || !*r.Successful || r.Result == 1 { // any sign of failure overrides "skipped"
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
