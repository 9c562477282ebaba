package csm

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// goss04 is output in the format of goss v0.4.10, including fields that the parser ignores.
const goss04 = `{"results":[
 {"successful":true,"skipped":false,"resource-id":"k8s_nodes","resource-type":"Command","property":"exit-status","title":"Kubernetes: nodes are ready","meta":{"desc":"x","sev":0},
  "result":0,"err":null,"matcher-result":{"actual":0,"expected":[0],"message":"to equal"},"start-time":"2026-11-20T10:00:01.5Z","end-time":"2026-11-20T10:00:02Z","duration":500000000,
  "summary-line":"Command: k8s_nodes: exit-status: matches expectation: [0]","summary-line-compact":"x"},
 {"successful":false,"skipped":false,"resource-id":"clock","resource-type":"Command","property":"exit-status","title":"","result":1,"err":null,
  "matcher-result":{"actual":1,"expected":0,"message":"to equal"},"start-time":"2026-11-20T10:00:01Z","duration":7,"summary-line":"Command: clock: exit-status:\nExpected\n    1\nto equal\n    0"},
 {"successful":true,"skipped":true,"resource-id":"clock","resource-type":"Command","property":"stdout","title":"clock","result":2,"err":null,"start-time":"0001-01-01T00:00:00Z","duration":0,"summary-line":"skipped"}],
 "summary":{"test-count":3,"failed-count":1,"skipped-count":1,"total-duration":500000007,"summary-line":"Count: 3, Failed: 1, Skipped: 1"}}`

// goss03 is output in the format of goss v0.3.13, which has no start times.
const goss03 = `{"results":[{"duration":12,"err":null,"expected":["0"],"found":["0"],"human":"","meta":null,"property":"exit-status","resource-id":"a","resource-type":"Command","result":0,"skipped":false,"successful":true,"summary-line":"Command: a: exit-status: matches expectation: [0]","test-type":0,"title":"A"}],"summary":{"failed-count":0,"summary-line":"Count: 1","test-count":1,"total-duration":12}}`

// gossOutputWithOneTest wraps one result in a summary that counts the given number of failures.
func gossOutputWithOneTest(test string, failed int) string {
	return fmt.Sprintf(`{"results":[%s],"summary":{"test-count":1,"failed-count":%d}}`, test, failed)
}

func TestParseGoss(t *testing.T) {
	long := strings.Repeat("é", 1000)
	tests := map[string]struct {
		text string
		want []ncn.Test
	}{
		"version 0.4": {
			text: goss04,
			want: []ncn.Test{
				{
					Title: "Kubernetes: nodes are ready", Resource: "Command: k8s_nodes: exit-status", Passed: true,
					Duration: lifecycle.Duration(500 * time.Millisecond),
				},
				{
					Title: "Command: clock: exit-status", Resource: "Command: clock: exit-status",
					Message: "Command: clock: exit-status: Expected 1 to equal 0", Duration: 7,
				},
				{Title: "clock", Resource: "Command: clock: stdout", Skipped: true},
			},
		},
		"version 0.3": {
			text: goss03,
			want: []ncn.Test{{Title: "A", Resource: "Command: a: exit-status", Passed: true, Duration: 12}},
		},
		"an error in a test that says it passed": {
			text: gossOutputWithOneTest(
				`{"successful":true,"result":0,"resource-id":"a","err":"no such file"}`, 0),
			want: []ncn.Test{{Title: "a", Resource: "a", Message: "no such file"}},
		},
		"an error that is an object": {
			text: gossOutputWithOneTest(
				`{"successful":true,"result":0,"resource-id":"a","err":{}}`, 0),
			want: []ncn.Test{{Title: "a", Resource: "a", Message: "goss gives no reason"}},
		},
		"successful, with the result of a failure": {
			text: gossOutputWithOneTest(
				`{"successful":true,"result":1,"resource-id":"a"}`, 1),
			want: []ncn.Test{{Title: "a", Resource: "a", Message: "goss gives no reason"}},
		},
		"failed, and said to be skipped": {
			text: gossOutputWithOneTest(
				`{"successful":false,"skipped":true,"result":1,"resource-id":"a"}`, 1),
			want: []ncn.Test{{Title: "a", Resource: "a", Message: "goss gives no reason"}},
		},
		"a result that is not known": {
			text: gossOutputWithOneTest(`{"successful":true,"result":7,"resource-id":"a"}`, 0),
			want: []ncn.Test{{Title: "a", Resource: "a", Message: "goss gives no reason"}},
		},
		"terminal escapes, and a negative duration": {
			text: gossOutputWithOneTest(
				`{"successful":false,"result":1,"title":"\u001b[31mred\u0007\r\n","start-time":"1970-01-01T00:00:00Z","duration":-5,"matcher-result":{"message":"m"}}`,
				1,
			),
			want: []ncn.Test{{Title: "[31mred", Message: "m"}},
		},
		"very long": {
			text: gossOutputWithOneTest(
				`{"successful":false,"result":1,"title":"`+long+`","summary-line":"`+long+`"}`, 1),
			want: []ncn.Test{{Title: strings.Repeat("é", 98) + "…", Message: strings.Repeat("é", 248) + "…"}},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := parseGoss([]byte(tt.text), lifecycle.Secret{})

			require.NoError(t, err)
			require.Empty(t, cmp.Diff(tt.want, got))
		})
	}
}

// Output that is not from goss is refused.
func TestParseGossRefuses(t *testing.T) {
	const passed = `{"successful":true,"result":0}`
	tests := map[string]struct{ text, wantText string }{
		"nothing":    {"", "no JSON"},
		"a page":     {"<html>", "no JSON"},
		"a list":     {"[]", "no JSON"},
		"null":       {"null", "no summary"},
		"an object":  {"{}", "no summary"},
		"cut":        {goss04[:len(goss04)-10], "no JSON"},
		"two":        {goss04 + goss04, "no JSON"},
		"no summary": {`{"results":[` + passed + `]}`, "no summary"},
		"no counts":  {`{"results":[` + passed + `],"summary":{}}`, "no summary"},
		"fewer than counted": {
			`{"results":[` + passed + `],"summary":{"test-count":2,"failed-count":0}}`, "counts 2 tests, but it has 1",
		},
		"a failure that is missing": {gossOutputWithOneTest(passed, 1), "counts 1 failed tests, but it has 0"},
		"no word on success":        {gossOutputWithOneTest(`{"result":0}`, 0), "whether it was successful"},
		"numbers that are none":     {gossOutputWithOneTest(`{"successful":true,"result":"0"}`, 0), "no JSON"},
		"too large":                 {goss03 + strings.Repeat(" ", 8<<20), "more than"},
		"too many": {
			`{"results":[` + strings.Repeat(passed+",", 10_000) + passed +
				`],"summary":{"test-count":10001,"failed-count":0}}`,
			"10001 tests",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := parseGoss([]byte(tt.text), lifecycle.Secret{})

			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.wantText)
			require.Empty(t, got)
		})
	}
}

// FuzzParseGoss checks that every text in a parsed result is a single line of limited length.
func FuzzParseGoss(f *testing.F) {
	seeds := []string{
		goss04, goss03, "{}", "null", gossOutputWithOneTest(`{"successful":false,"err":{}}`, 1),
		gossOutputWithOneTest(`{"successful":true,"duration":1e400}`, 0),
	}

	for _, text := range seeds {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		tests, err := parseGoss([]byte(text), lifecycle.Secret{})
		if err != nil {
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
			require.Less(t, len(err.Error()), 300)
			return
		}

		for _, test := range tests {
			require.False(t, test.Passed && test.Skipped, "a test is both passed and skipped")
			require.Equal(t, test.Failed(), test.Message != "", "exactly the failed tests have a message")
			require.GreaterOrEqual(t, test.Duration, time.Duration(0))
			for _, s := range []string{test.Title, test.Resource, test.Message} {
				require.LessOrEqual(t, len(s), 500)
				require.True(t, utf8.ValidString(s))
				require.NotContains(t, s, "\n")
				require.NotContains(t, s, "\x1b")
			}
		}
	})
}
