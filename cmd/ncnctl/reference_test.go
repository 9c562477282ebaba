package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCLIReferenceIsCurrent(t *testing.T) {
	const (
		file = "../../docs/reference/cli.md"
		mark = "<!-- The rest is generated: go test ./cmd/ncnctl -run TestCLIReference -update -->\n"
	)
	t.Setenv("COLUMNS", "100")
	page, err := os.ReadFile(file)
	require.NoError(t, err)
	introduction, _, hasMark := strings.Cut(string(page), mark)
	require.True(t, hasMark)

	want := introduction + mark + formatTopics(t) + formatCommands(t)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(want), 0o600))
		return
	}
	require.Equal(t, want, string(page), "the reference is stale: run this test with -update")
}

func formatTopics(t *testing.T) string {
	var page strings.Builder
	for _, topic := range slices.Sorted(maps.Keys(helpTopics)) {
		title := strings.ToUpper(topic[:1]) + strings.ReplaceAll(topic[1:], "-", " ")
		fmt.Fprintf(&page, "\n## %s\n\n", title)
		require.Equal(t, exitOK, run(t.Context(), []string{"help", topic}, nil, &page, &page, noEnv))
	}
	return page.String()
}

// formatCommands returns the help of all commands. A group of flags that several commands share is
// printed once, and linked from the others.
func formatCommands(t *testing.T) string {
	var page strings.Builder
	fmt.Fprintf(&page, "\n## Commands\n\n```text\n%s```\n", readHelp(t, ""))

	firstCommandOf := map[string]string{} // by the text of a group
	for _, command := range listCommands(t) {
		if command.Hidden {
			continue
		}
		name := "ncnctl " + command.Path()
		help, _, _ := strings.Cut(readHelp(t, command.Path()), "\n\nGlobal flags:")
		var sections, links []string
		for section := range strings.SplitSeq(help, "\n\n") {
			title, _, isGroup := strings.Cut(section, ":\n  --")
			if first, isRepeated := firstCommandOf[section]; isGroup && isRepeated {
				links = append(links, fmt.Sprintf("[%s](#%s)", title, strings.ReplaceAll(first, " ", "-")))
				continue
			}
			firstCommandOf[section] = name
			sections = append(sections, section)
		}

		fmt.Fprintf(&page, "\n### %s\n\n```text\n%s\n```\n", name, strings.Join(sections, "\n\n"))
		if len(links) > 0 {
			fmt.Fprintf(&page, "\nThis command also has these groups of flags: %s.\n", strings.Join(links, ", "))
		}
	}
	return page.String()
}

func TestHelpExplainsEveryExitCode(t *testing.T) {
	for code := exitOK; code <= exitDeferred; code++ {
		require.Contains(t, helpTopics["exit-codes"], fmt.Sprintf("\n    %d  ", code))
	}
}

func TestHelpNamesEveryTopic(t *testing.T) {
	for topic := range helpTopics {
		require.Contains(t, readHelp(t, ""), topic)
		require.Contains(t, readHelp(t, "help"), topic)
	}
}
