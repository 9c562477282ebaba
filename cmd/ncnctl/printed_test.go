package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// printedAdvice is what printAdvice has written to a pipe. The commands lack the leading "ncnctl".
type printedAdvice struct {
	hints, details, next []string
	alternatives         [][]string
	remarks              map[string]string // by command: the heading or the comment above it
	otherLines           []string
}

// parseAdvice finds the advice in a command's output.
func parseAdvice(output string) printedAdvice {
	p := printedAdvice{remarks: map[string]string{}}
	lines := strings.Split(strings.TrimSuffix(output, "\n"), "\n")
	var block *[]string // the commands below the current heading
	var remark string

	for i, line := range lines {
		precedesCommand := i+1 < len(lines) && isCommandLine(lines[i+1])
		isHeading := precedesCommand && strings.HasSuffix(line, ":") && !strings.HasPrefix(line, " ")

		switch {
		case strings.HasPrefix(line, "Hint: "):
			p.hints = append(p.hints, strings.TrimPrefix(line, "Hint: "))
		case strings.HasPrefix(line, "Details: "):
			p.details = append(p.details, strings.TrimPrefix(line, "Details: ncnctl "))
		case isHeading && strings.HasPrefix(line, "Or"):
			p.alternatives = append(p.alternatives, nil)
			block, remark = &p.alternatives[len(p.alternatives)-1], line
		case isHeading:
			block, remark = &p.next, line
		case block != nil && strings.HasPrefix(line, "  # "):
			remark = strings.TrimPrefix(line, "  # ")
		case block != nil && isCommandLine(line):
			command := strings.TrimPrefix(strings.TrimSpace(line), "ncnctl ")
			*block = append(*block, command)
			p.remarks[command] = remark
			remark = ""
		default:
			p.otherLines = append(p.otherLines, line)
			block = nil
		}
	}
	return p
}

func isCommandLine(line string) bool {
	return strings.HasPrefix(line, "  ncnctl ") || strings.HasPrefix(line, "  ssh ")
}

// commands returns all commands in the order in which they are printed.
func (p printedAdvice) commands() []string {
	return slices.Concat(p.details, p.next, slices.Concat(p.alternatives...))
}

// The following methods return one item per line, for matching with a regular expression.

func (p printedAdvice) hintText() string { return strings.Join(p.hints, "\n") }

func (p printedAdvice) nextText() string { return strings.Join(p.next, "\n") }

// alternativeText appends " # REMARK" to each command that has a remark.
func (p printedAdvice) alternativeText() string {
	var lines []string
	for _, command := range slices.Concat(p.alternatives...) {
		lines = append(lines, joinNonEmpty(" # ", command, p.remarks[command]))
	}
	return strings.Join(lines, "\n")
}

// nothingChanged is the outcome of a refusal.
var nothingChanged = describeExitCode(exitRefused)

// printedFailure is what printFailure has written to a pipe.
type printedFailure struct {
	cause   string // with its indented lines and the list of losses
	outcome string // the result and the node's state
	printedAdvice
}

// parseFailure requires that the output ends with one error.
func parseFailure(t *testing.T, output string) printedFailure {
	t.Helper()
	parts := strings.Split("\n"+output, "\nError: ")
	require.Len(t, parts, 2, output)

	cause, rest, _ := strings.Cut(parts[1], "\n\n")
	f := printedFailure{cause: cause, printedAdvice: parseAdvice(rest)}
	if rest != "" && len(f.otherLines) > 0 {
		f.outcome, _, _ = strings.Cut(rest, "\n")
		require.Equal(t, []string{f.outcome}, f.otherLines, "only the outcome may precede the advice")
	}
	return f
}
