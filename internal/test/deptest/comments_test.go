package deptest_test

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// The formatter wraps code, but not comments. Indented code, the output of an Example, a lone URL
// and a comment after code may be longer. A tab counts as four columns.
func TestCommentsWrapAt100Columns(t *testing.T) {
	checked := 0
	err := filepath.WalkDir("../../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, path, text, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		lines := strings.Split(strings.ReplaceAll(string(text), "\t", "    "), "\n")
		for _, group := range file.Comments {
			for _, comment := range group.List {
				if strings.HasPrefix(comment.Text, "// Output:") {
					break
				}
				at := files.Position(comment.Pos())
				line := lines[at.Line-1]
				if !strings.HasPrefix(comment.Text, "// ") || strings.TrimSpace(line) != comment.Text {
					continue
				}
				checked++
				if width := utf8.RuneCountInString(line); width > 100 && len(strings.Fields(line)) > 2 {
					t.Errorf("%s: the comment has %d columns; wrap it at 100", at, width)
				}
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.Positive(t, checked)
}
