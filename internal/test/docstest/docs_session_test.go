package docstest_test

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// runSession runs the page's blocks "sh session" in one shell. The shell must print exactly the
// lines that follow "#> ", in which "..." stands for any text.
func (s *shell) runSession(p page) {
	script := strings.Join(p.findBlocks("sh session"), "")
	if script == "" {
		return
	}
	if !isInstalled("curl") || !isInstalled("jq") {
		s.t.Skip("curl or jq is not installed")
	}

	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	out, err := s.newCommand(ctx, s.substitute(script)).CombinedOutput()
	require.NoError(s.t, err, "%s", out)

	rest := string(out)
	for _, want := range regexp.MustCompile(`.*#> (.*)`).FindAllStringSubmatch(script, -1) {
		var line string
		line, rest, _ = strings.Cut(rest, "\n")
		pattern := strings.ReplaceAll(regexp.QuoteMeta(want[1]), `\.\.\.`, `.*`)
		require.Regexp(s.t, "^"+pattern+"$", line, "at: %s\n\n%s", want[0], out)
	}
	require.Empty(s.t, rest)
}

// withSecuredSpecification adds a copy of the specification, which promises to work on a secured
// lab too.
func withSecuredSpecification(t *testing.T, pages []page) []page {
	t.Helper()
	i := slices.IndexFunc(pages, func(p page) bool { return p.path == root+"docs/specification.md" })
	require.NotEqual(t, -1, i)
	secured := strings.Replace(pages[i].text, "\nlab --dir", "\nlab --secured --dir", 1)
	require.NotEqual(t, pages[i].text, secured)
	return append(pages, page{pages[i].path + ",secured", secured})
}
