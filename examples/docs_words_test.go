package examples_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// readOperatorGuides returns the pages of docs whose readers need no Go.
func readOperatorGuides(t *testing.T) []page {
	t.Helper()
	forDevelopers := []string{"architecture.md", "benchmarks.md", "embedding.md", "testing.md"}
	return slices.DeleteFunc(readPages(t), func(p page) bool {
		return filepath.Dir(p.path) != "../docs" || slices.Contains(forDevelopers, filepath.Base(p.path))
	})
}

func TestDocsSendNoOperatorToGoDoc(t *testing.T) {
	pages := readOperatorGuides(t)
	for _, pattern := range []string{"site/templates/*", "*/deploy/*.*"} {
		paths, err := filepath.Glob(pattern)
		require.NoError(t, err)
		require.NotEmpty(t, paths)
		for _, path := range paths {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			pages = append(pages, page{path, string(text)})
		}
	}
	goDoc := regexp.MustCompile(`\b(go\s*doc|pkg\.go\.dev|[sS]ee package)\b.*`)
	for _, p := range pages {
		assert.Empty(t, goDoc.FindAllString(p.text, -1), "%s: put the facts into the guide", p.path)
	}
}

func TestDocsDefineTheProjectsWords(t *testing.T) {
	glossary, err := os.ReadFile("../docs/glossary.md")
	require.NoError(t, err)
	private := regexp.MustCompile(`\b(armed|consent|debt|driver|forecast|gate|owes|soak|unproven|waive)s?\b`)
	for _, p := range readOperatorGuides(t) {
		words := private.FindAllStringSubmatch(p.text, -1)
		for _, word := range words {
			isDefined := strings.Contains(string(glossary), "\n| "+word[1]+" |")
			assert.True(t, isDefined, "%s: replace %q by a plain word", p.path, word[0])
		}
		if len(words) > 0 && filepath.Base(p.path) != "glossary.md" {
			isLinked := strings.Contains(p.text, "](glossary.md)")
			assert.True(t, isLinked, "%s uses %q: link glossary.md", p.path, words[0][0])
		}
	}
}
