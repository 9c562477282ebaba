package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// helpCache holds the results of readHelp, because building the parser is slow.
var helpCache sync.Map

// readHelp returns the output of "ncnctl COMMAND --help".
func readHelp(t *testing.T, command string) string {
	t.Helper()
	key := [2]string{command, os.Getenv("COLUMNS")}
	if help, ok := helpCache.Load(key); ok {
		return help.(string)
	}

	var stdout, stderr strings.Builder
	code := run(t.Context(), strings.Fields(command+" --help"), nil, &stdout, &stderr, noEnv)
	require.Equal(t, exitOK, code, stderr.String())
	helpCache.Store(key, stdout.String())
	return stdout.String()
}

// parseFlagSections returns the titles of the sections that list flags, and their flags.
func parseFlagSections(help string) (titles []string, flags map[string][]string) {
	flagLine := regexp.MustCompile(`(?m)^  (?:-\w, |    )?--(?:\[no-\])?([\w-]+)`)
	flags = map[string][]string{}
	for section := range strings.SplitSeq(help, "\n\n") {
		title, _, _ := strings.Cut(section, "\n")
		for _, match := range flagLine.FindAllStringSubmatch(section, -1) {
			titles = append(titles, title)
			flags[title] = append(flags[title], match[1])
		}
	}
	return slices.Compact(titles), flags
}

func TestHelpShowsADozenCommonFlagsFirstAndTheOthersInGroups(t *testing.T) {
	for _, command := range listCommands(t) {
		t.Run(command.Path(), func(t *testing.T) {
			titles, flags := parseFlagSections(readHelp(t, command.Path()))

			var shown, accepted []string
			for _, title := range titles {
				require.Regexp(t, `^[A-Z][\w ]+:$`, title)
				require.LessOrEqual(t, len(flags[title]), 12, "%s see commonFlags and flagGroups", title)
				shown = append(shown, flags[title]...)
			}
			const skipHidden = false
			for _, f := range slices.Concat(command.AllFlags(skipHidden)...) {
				accepted = append(accepted, f.Name)
			}
			require.ElementsMatch(t, accepted, shown)

			require.Equal(t, "Global flags:", titles[len(titles)-1])
			if len(command.Flags) > 0 {
				require.Equal(t, "Flags:", titles[0])
			}
			if common, ok := commonFlags[command.Path()]; ok {
				require.Equal(t, strings.Fields(common), flags["Flags:"], "add a new flag to flagGroups")
			}
		})
	}
}

func TestFlagGroupsNameOnlyFlagsThatExist(t *testing.T) {
	names := []string{"drain-*"}
	for _, command := range listCommands(t) {
		for _, f := range command.Flags {
			names = append(names, f.Name)
		}
	}

	for _, group := range flagGroups {
		require.Subset(t, names, strings.Fields(group.flags))
	}
}

func TestTopLevelHelpHasOneLineForEachCommand(t *testing.T) {
	t.Setenv("COLUMNS", "80")

	commands, _, _ := strings.Cut(readHelp(t, ""), "Global flags:")

	require.Contains(t, commands, "\n  rebuild ")
	require.NotContains(t, commands, "\nCommands:", "give each command a group")
	require.NotContains(t, commands, "\n   ", "shorten the summary that wraps")
}

func TestHelpUsesPlainWords(t *testing.T) {
	jargon := regexp.MustCompile(`(?i)\b(go\s+doc|driv(er|es?)|owe[sd]?|debts?|permits?|gates?|armed|proofs?|` +
		`forecasts?|moments?|entry|consent|verbs?|rests)\b`)

	require.Empty(t, jargon.FindAllString(readHelp(t, ""), -1))
	for _, command := range listCommands(t) {
		require.Empty(t, jargon.FindAllString(readHelp(t, command.Path()), -1), command.Path())
	}
}
