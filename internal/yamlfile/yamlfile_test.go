package yamlfile_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/yamlfile"
)

func TestSyntaxThatDropsTextIsRefused(t *testing.T) {
	tests := map[string]string{
		"a: b\nrun: ! test -e x":                `line 2: .*"!".*quotes`,
		"run: !test -e x":                       `line 1: .*"!"`,
		"run: !!str x":                          `line 1: .*"!"`,
		"password: !":                           `line 1: .*"!"`,
		"run:\n  ! test":                        `line 2: .*"!"`,
		"run: ! |\n  test":                      `line 1: .*"!"`,
		"run: ! [a]":                            `line 1: .*"!"`,
		"- {größer: ü, run: ! test}":            `line 1: .*"!"`,
		"run: &a ! test":                        `line 1: .*"!"`,
		"run: &a # why\n  ! test":               `line 1: .*"!"`,
		"\ufeffrun: ! test":                     `line 1: .*"!"`,
		"a: b\r\nc: d\rrun: ! test\r\n":         `line 3: .*"!"`,
		"a: 'b\u2028c'\nrun: ! test":            `line 3: .*"!"`,
		"\xff\xfe-\x00 \x00!\x00 \x00a\x00":     `line 1: .*"!"`,
		"a: b\n---\nc: d":                       `line 2: "---"`,
		"a: b\n---\n---\n- c":                   `line 3: "---"`,
		"---\n---\na: b":                        `line 2: "---"`,
		"a: b\n--- text":                        `line 2: "---"`,
		"a: b\n...\nc: d":                       `line 3: invalid YAML`,
		"a: b\n---\nc:\n  d: e\n f: g\nh: i\n":  `line 5: invalid YAML`,
		"a: b\nc: 'd\ne: f\ng: h\ni: j\nk: l\n": `line 2: invalid YAML`,
	}
	for text, want := range tests {
		t.Run(strings.ReplaceAll(text, "\x00", ""), func(t *testing.T) {
			_, err := yamlfile.Parse([]byte(text))

			require.Error(t, err)
			require.Regexp(t, "^"+want, err.Error())
		})
	}
}

func TestHarmlessSyntaxIsAccepted(t *testing.T) {
	for _, text := range []string{
		"", "# hello!", "run: '! test'", "run: |\n  ! test\n", "run: >-\n  ! test\n", "run: test ! -e x",
		"run: a &&\n  ! b", "run: &a # no!\n  b\nc: *a", "---\na: b\n...\n", "a: b\n---\n# the end!\n", "a:\nb: c!",
	} {
		t.Run(text, func(t *testing.T) {
			_, err := yamlfile.Parse([]byte(text))

			require.NoError(t, err)
		})
	}
}

// Allocations stand in for time, because they do not depend on the machine.
func TestSyntaxErrorInALargeFileIsFoundQuickly(t *testing.T) {
	half := strings.Repeat("- {name: host, role: standalone}\n", 1000)
	correct := testing.AllocsPerRun(1, func() { _, _ = yamlfile.Parse([]byte(half + half)) })

	for name, mistake := range map[string]string{
		"indent":               " name: host\n",
		"indent, and comments": " - a\n" + strings.Repeat("# a comment\n", 1000),
		"open bracket":         "- [a\n",
		"open quote":           "- 'a\n",
		"quote, closed later":  "- 'a\n" + half + "- 'b'\n",
	} {
		t.Run(name, func(t *testing.T) {
			var err error
			wrong := testing.AllocsPerRun(1, func() { _, err = yamlfile.Parse([]byte(half + mistake + half)) })

			require.ErrorContains(t, err, "line 1001: invalid YAML")
			require.Less(t, wrong, 12*correct, "a parse for each line would take 500 times as much")
		})
	}
}
