package docstest_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/termtest"
)

// exchange is a command of a console block, and the output that the page shows for it.
type exchange struct{ command, output string }

func splitExchanges(block string) (exchanges []exchange) {
	for _, text := range regexp.MustCompile(`(?m)^\$ `).Split(block, -1)[1:] {
		command := shellCommand.FindString(text)
		exchanges = append(exchanges, exchange{splitCommands(command)[0], strings.TrimSpace(text[len(command):])})
	}
	return exchanges
}

// prompt matches ncnctl's confirmation prompt, and what the user has typed.
var prompt = regexp.MustCompile(`to continue: (\S*)`)

// replay runs a command on a terminal, and answers its prompt as the page does. The command must
// fail if the page shows an error or a job that has deferred nodes, and succeed otherwise.
func (s *shell) replay(e exchange) {
	if e.output == "" {
		s.enter(e.command)
		return
	}

	answer := ""
	if found := prompt.FindStringSubmatch(e.output); found != nil {
		answer = found[1]
	}

	screen, err := s.runOnTerminal(s.substitute(e.command), answer)

	showsFailure := regexp.MustCompile(`(?m)^(Error:|Job .* deferred)`).MatchString(e.output)
	if showsFailure {
		require.Error(s.t, err, "$ %s\n%s", e.command, screen)
	} else {
		require.NoError(s.t, err, "$ %s\n%s", e.command, screen)
	}
	require.True(s.t, matchesOutput(s.substitute(e.output), screen),
		"$ %s\nThe page shows:\n%s\n\nThe command printed:\n%s", e.command, e.output, screen)
}

// runOnTerminal returns what a terminal of 80 columns shows when the command has ended.
func (s *shell) runOnTerminal(command, answer string) (screen string, err error) {
	const width = 80
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	cmd := s.newCommand(ctx, command)
	session := &syscall.SysProcAttr{Setsid: true, Setctty: true}
	terminal, err := pty.StartWithAttrs(cmd, &pty.Winsize{Rows: 24, Cols: width}, session)
	require.NoError(s.t, err)
	defer terminal.Close()

	var output []byte
	hasAnswered := false
	for chunk := make([]byte, 4096); err == nil; { // reading fails when the command has ended
		var n int
		n, err = terminal.Read(chunk)
		output = append(output, chunk[:n]...)
		if !hasAnswered && prompt.Match(output) {
			hasAnswered = true
			fmt.Fprintln(terminal, answer)
		}
	}

	// The rows are rendered wider than the terminal, so that a long command stays in one piece.
	return strings.Join(termtest.Render(string(output), 100*width), "\n"), cmd.Wait()
}

// volatile matches the values that differ between two runs: job IDs, times, durations and ports.
var volatile = regexp.MustCompile(`\d{8}t\d{6}(-[0-9a-f]{8})?|\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:[\d.]+)?Z?)?|` +
	`\d\d:\d\d:\d\d|<?\b(\d+(\.\d+)?(ms|[hms]))+\b|\b127(\.\d+){3}:\d+`)

// matchesOutput compares the output that a page shows with the real one, apart from white space and
// volatile values. In the page, "..." stands for any text.
func matchesOutput(shown, actual string) bool {
	normalize := func(text string) string {
		text = strings.Join(strings.Fields(volatile.ReplaceAllString(text, "#")), "")
		return strings.ReplaceAll(text, "✓Cleanup#", "") // this phase is shown only if it is slow
	}

	var parts []string
	for part := range strings.SplitSeq(shown, "...") {
		parts = append(parts, regexp.QuoteMeta(normalize(part)))
	}
	return regexp.MustCompile("^" + strings.Join(parts, ".*") + "$").MatchString(normalize(actual))
}

func TestDocsOutputComparison(t *testing.T) {
	const actual = "Rebooting worker1 (job 20261230t065119-4cebd967)\n  ✓ Drain  <1s\n  ✓ Boot   1m2s"
	tests := map[string]struct {
		shown   string
		matches bool
	}{
		"other ID and durations": {
			shown: "Rebooting worker1 (job 20260101t000000-1a2b3c4d)\n✓ Drain 2s\n✓ Boot 5s", matches: true,
		},
		"ellipsis":          {shown: "Rebooting worker1 ...\n✓ Boot 5s", matches: true},
		"other node":        {shown: "Rebooting worker2 ..."},
		"missing last line": {shown: "...\n✓ Drain 2s"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.matches, matchesOutput(tt.shown, actual))
		})
	}
}
