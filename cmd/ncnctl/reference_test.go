package main

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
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

// helpEntry is a flag or an argument, and its description.
type helpEntry struct{ name, syntax, help string }

func listFlagEntries(command *kong.Node) (entries []helpEntry) {
	for _, f := range command.Flags {
		if !f.Hidden {
			entries = append(entries, helpEntry{f.Name, f.String(), f.Help})
		}
	}
	return entries
}

func listArgumentEntries(command *kong.Node) (entries []helpEntry) {
	for _, a := range command.Positional {
		entries = append(entries, helpEntry{a.Name, a.Summary(), a.Help})
	}
	return entries
}

// sharedGroup has the flags of one help section that mean the same in several commands.
type sharedGroup struct {
	title string
	flags []helpEntry
}

func listSharedGroups(commands []*kong.Node) (groups []sharedGroup) {
	var all []helpEntry
	uses := map[helpEntry]int{}
	for _, command := range commands {
		for _, f := range listFlagEntries(command) {
			if uses[f]++; uses[f] == 2 {
				all = append(all, f)
			}
		}
	}

	add := func(title, names string) {
		group := sharedGroup{title: strings.TrimSuffix(title, ":")}
		for name := range strings.FieldsSeq(names) {
			if i := slices.IndexFunc(all, func(f helpEntry) bool { return f.name == name }); i >= 0 {
				group.flags = append(group.flags, all[i])
			}
		}
		if len(group.flags) > 0 {
			groups = append(groups, group)
		}
	}
	add("Common", commonJobFlags)
	for _, group := range flagGroups {
		add(group.title, group.flags)
	}
	return groups
}

// formatLink links to the group, and says which part of it a command with these flags has. It
// returns "" if the command has none of the group's flags.
func (g sharedGroup) formatLink(flags []helpEntry) string {
	var present, absent []string
	for _, f := range g.flags {
		if slices.Contains(flags, f) {
			present = append(present, "`--"+f.name+"`")
		} else {
			absent = append(absent, "`--"+f.name+"`")
		}
	}

	link := formatHeadingLink(g.title, g.title)
	switch {
	case len(present) == 0:
		return ""
	case len(absent) == 0:
		return link
	case len(absent) < len(present):
		return link + " (except " + strings.Join(absent, ", ") + ")"
	default:
		return link + " (only " + strings.Join(present, ", ") + ")"
	}
}

func formatHeadingLink(text, heading string) string {
	return fmt.Sprintf("[%s](#%s)", text, strings.ToLower(strings.ReplaceAll(heading, " ", "-")))
}

// formatCommands returns the flags that commands share, and then the rest of each command's help.
func formatCommands(t *testing.T) string {
	commands := slices.DeleteFunc(listCommands(t), func(c *kong.Node) bool { return c.Hidden })
	groups := listSharedGroups(commands)

	var page strings.Builder
	_, global, _ := strings.Cut(readHelp(t, "version"), "Global flags:\n")
	fmt.Fprintf(&page, "\n## Shared flags\n\nEvery command has these flags:\n\n```text\n%s```\n", global)
	for _, group := range groups {
		fmt.Fprintf(&page, "\n### %s\n\n```text\n%s```\n", group.title, formatEntries(group.flags))
	}

	var links []string
	for _, command := range commands {
		links = append(links, formatHeadingLink(command.Path(), "ncnctl "+command.Path()))
	}
	fmt.Fprintf(&page, "\n## Commands\n\n%s\n", strings.Join(links, ",\n"))
	for _, command := range commands {
		page.WriteString(formatCommand(t, command, groups))
	}
	return page.String()
}

// formatCommand returns a command's help without its examples, and without what the page explains
// elsewhere: shared flags, signals, and the arguments that select nodes or a job.
func formatCommand(t *testing.T, command *kong.Node, groups []sharedGroup) string {
	firstList := regexp.MustCompile(`\n\n(Arguments|Flags|Global flags):\n`)
	text := firstList.Split(readHelp(t, command.Path()), 2)[0]
	text = regexp.MustCompile(`\n\nExamples:\n(\n    .*)+`).ReplaceAllString(text, "")
	text = strings.NewReplacer(stopHelp, "", pauseHelp, "", "Usage: ", "", " [flags]", "").Replace(text) + "\n"

	arguments := slices.DeleteFunc(listArgumentEntries(command), func(a helpEntry) bool {
		return a.syntax == "[<node> ...]" || a.syntax == "[<job>]"
	})

	flags := listFlagEntries(command)
	var links []string
	for _, group := range groups {
		if link := group.formatLink(flags); link != "" {
			links = append(links, link)
		}
		flags = slices.DeleteFunc(flags, func(f helpEntry) bool { return slices.Contains(group.flags, f) })
	}
	if own := slices.Concat(arguments, flags); len(own) > 0 {
		text += "\n" + formatEntries(own)
	}

	section := fmt.Sprintf("\n### ncnctl %s\n\n```text\n%s```\n", command.Path(), text)
	if len(links) > 0 {
		section += "\nShared flags: " + strings.Join(links, ",\n") + ".\n"
	}
	return section
}

// formatEntries returns two columns that are wrapped like the help.
func formatEntries(entries []helpEntry) string {
	const columns = 100
	width := 0
	for _, e := range entries {
		width = max(width, len(e.syntax))
	}

	var text strings.Builder
	for _, e := range entries {
		line := fmt.Sprintf("  %-*s   ", width, e.syntax)
		indent := strings.Repeat(" ", len(line))
		for word := range strings.FieldsSeq(e.help) {
			if len(line)+len(word) >= columns {
				text.WriteString(line + "\n")
				line = indent
			}
			line += " " + word
		}
		text.WriteString(line + "\n")
	}
	return text.String()
}

func TestCLIReferenceHasEveryFlagOfTheHelp(t *testing.T) {
	page := formatCommands(t)
	shared, _, _ := strings.Cut(page, "\n## Commands\n")

	for _, command := range listCommands(t) {
		if command.Hidden {
			continue
		}
		_, section, hasSection := strings.Cut(page, "\n### ncnctl "+command.Path()+"\n")
		require.True(t, hasSection, command.Path())
		section, _, _ = strings.Cut(section, "\n### ")

		_, flagsByTitle := parseFlagSections(readHelp(t, command.Path()))
		for _, names := range flagsByTitle {
			for _, name := range names {
				require.Regexp(t, `(?m)^ +(-\w, )?--`+name+`[= ]`, shared+section, command.Path())
			}
		}
	}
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
