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

// Values of gossResult.Result.
const (
	gossPassed  = 0
	gossFailed  = 1
	gossSkipped = 2
)

type gossResult struct {
	Successful *bool           `json:"successful"`
	Skipped    bool            `json:"skipped"`
	Result     int             `json:"result"`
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
	var response gossResponse
	fail := func(format string, args ...any) ([]ncn.Test, error) {
		return nil, lifecycle.Internal.Errorf("this is not the output of goss: "+format, args...)
	}
	if len(text) > maxOutputSize {
		return fail("it has more than %d bytes", maxOutputSize)
	}
	if err := json.Unmarshal(bytes.TrimSpace(text), &response); err != nil {
		// The decoder's error is omitted because it could quote the secret.
		return fail("no JSON, or JSON with another structure")
	}

	switch {
	case response.Summary == nil || response.Summary.Count == nil || response.Summary.Failed == nil:
		return fail("it has no summary")
	case len(response.Results) > maxTests:
		return fail("it has %d tests", len(response.Results))
	case *response.Summary.Count != len(response.Results):
		return fail("its summary counts %d tests, but it has %d", *response.Summary.Count, len(response.Results))
	}

	var tests []ncn.Test
	failed := 0
	for _, r := range response.Results {
		if r.Successful == nil {
			return fail("a test does not say whether it was successful")
		}
		t := r.toTest(secret.Redact)
		if t.Failed() {
			failed++
		}
		tests = append(tests, t)
	}
	if failed < *response.Summary.Failed {
		return fail("its summary counts %d failed tests, but it has %d", *response.Summary.Failed, failed)
	}
	return tests, nil
}

func (r gossResult) toTest(redact func(string) string) ncn.Test {
	parts := make([]string, 0, 3)
	for _, part := range []string{r.Type, r.ID, r.Property} {
		if part = printable.SanitizeLine(redact(part), maxResource); part != "" {
			parts = append(parts, part)
		}
	}

	t := ncn.Test{
		Title:    printable.SanitizeLine(redact(r.Title), maxTitle),
		Resource: printable.SanitizeLine(strings.Join(parts, ": "), maxResource),
		Duration: lifecycle.Duration(max(0, r.Duration)),
	}
	if t.Title == "" {
		t.Title = t.Resource
	}

	hasError := len(r.Err) > 0 && string(r.Err) != "null"
	t.Skipped = r.Skipped || r.Result == gossSkipped
	t.Passed = *r.Successful && r.Result == gossPassed && !t.Skipped && !hasError
	if hasError || !*r.Successful || r.Result == gossFailed { // any sign of failure overrides "skipped"
		t.Skipped = false
	}
	if t.Failed() {
		t.Message = r.failureMessage(redact)
	}
	return t
}

func (r gossResult) failureMessage(redact func(string) string) string {
	var errText string
	if json.Unmarshal(r.Err, &errText) != nil {
		errText = ""
	}
	for _, s := range []string{r.Summary, errText, r.Matcher.Message} {
		if s = printable.SanitizeLine(redact(s), maxMessage); s != "" {
			return s
		}
	}
	return "goss gives no reason"
}
