package examples_test

import (
	"context"
	"regexp"
	"strings"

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

// withSecuredVariants adds a copy of each page that promises to work on a secured lab too.
func withSecuredVariants(pages []page) []page {
	for _, p := range pages {
		if strings.Contains(p.text, "also works with `--secured`") {
			text := strings.Replace(p.text, "\nlab --dir", "\nlab --secured --dir", 1)
			pages = append(pages, page{p.path + ",secured", text})
		}
	}
	return pages
}
