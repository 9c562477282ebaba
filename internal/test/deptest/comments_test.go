package deptest_test

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// The formatter wraps code, but not comments. Indented code, the output of an Example, a lone URL
// and a comment after code may be longer. A tab counts as four columns.
func TestCommentsWrapAt100Columns(t *testing.T) {
	checked := 0
	for _, file := range listGoFiles(t) {
		lines := strings.Split(file.text, "\n")
		for _, group := range file.syntax.Comments {
			for _, comment := range group.List {
				if strings.HasPrefix(comment.Text, "// Output:") {
					break
				}
				at := file.positions.Position(comment.Pos())
				line := strings.ReplaceAll(lines[at.Line-1], "\t", "    ")
				if !strings.HasPrefix(comment.Text, "// ") || strings.TrimSpace(line) != comment.Text {
					continue
				}

				checked++
				if width := utf8.RuneCountInString(line); width > 100 && len(strings.Fields(line)) > 2 {
					t.Errorf("%s: the comment has %d columns; wrap it at 100", at, width)
				}
			}
		}
	}

	require.Positive(t, checked)
}
