package docstest_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each guarantee is a heading, followed by a comment such as <!-- tests: job.TestA, crus.TestB -->.
func TestDocsLimitsNameTestsForEachGuarantee(t *testing.T) {
	text, err := os.ReadFile(root + "docs/limits.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "\n## Guarantees\n")
	section, _, _ = strings.Cut(section, "\n## ")
	guarantees := strings.Split(section, "\n### ")[1:]
	require.NotEmpty(t, guarantees)

	comment := regexp.MustCompile(`(?s)<!-- tests: (.*?) -->`)
	for _, guarantee := range guarantees {
		title, _, _ := strings.Cut(guarantee, "\n")
		found := comment.FindStringSubmatch(guarantee)
		if found == nil {
			t.Errorf("%q names no tests", title)
			continue
		}
		for test := range strings.SplitSeq(found[1], ",") {
			dir, name, _ := strings.Cut(strings.TrimSpace(test), ".")
			assert.True(t, hasTest(t, dir, name), "%q: %s has no test %s", title, dir, name)
		}
	}
}

// hasTest reports whether a directory of the repository declares the test.
func hasTest(t *testing.T, dir, name string) bool {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(root, dir, "*_test.go"))
	require.NoError(t, err)

	for _, path := range paths {
		source, err := os.ReadFile(path)
		require.NoError(t, err)
		if strings.Contains(string(source), "\nfunc "+name+"(t *testing.T)") {
			return true
		}
	}
	return false
}
