package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func newTerminal(out *strings.Builder, width, height int) *console {
	return &console{w: out, size: func() (int, int) { return width, height }}
}

func TestEnvironmentTurnsColorsOff(t *testing.T) {
	envWith := func(key, value string) func(string) string {
		return func(k string) string { return map[string]string{key: value}[k] }
	}

	require.True(t, allowsColor(noEnv))
	require.False(t, allowsColor(envWith("NO_COLOR", "1")))
	require.False(t, allowsColor(envWith("TERM", "dumb")))
}

func TestColorsDoNotShiftColumns(t *testing.T) {
	var plain, painted strings.Builder
	rows := func() [][]string { return [][]string{{"STATE", "X"}, {"done", "y"}} }

	(&console{w: &plain}).printTable(rows())
	(&console{w: &painted, color: true}).printTable(rows())

	require.Equal(t, "STATE  X\ndone   y\n", plain.String())
	require.Equal(t, "STATE  X\n\x1b[32mdone\x1b[0m   y\n", painted.String())
}

func TestOnlyATerminalWrapsText(t *testing.T) {
	const message = "  cannot evict pod kube-system/coredns-0e4eaded-svzl7 from worker2 now"
	var piped, shown strings.Builder

	(&console{w: &piped}).printf(message)
	newTerminal(&shown, 30, 24).printf(message)

	require.Equal(t, message+"\n", piped.String())
	require.Equal(t, "  cannot evict pod\n    kube-system/coredns-0e4eaded-svzl7\n    from worker2 now\n",
		shown.String())
}

func TestCommandsAreNeverWrapped(t *testing.T) {
	const command = "ncnctl rebuild worker1 --accept 'data:/scratch=only temporary files'"
	var shown strings.Builder

	newTerminal(&shown, 30, 24).printCommand(command)

	require.Equal(t, "  "+command+"\n", shown.String())
}

func TestTableDropsEmptyColumnsAndWrapsTheLast(t *testing.T) {
	var shown strings.Builder

	newTerminal(&shown, 40, 24).printTable([][]string{
		{"NODE", "XNAME", "NOTE"},
		{"worker1", "", "cordoned by an administrator who gave no reason"},
		{"worker2", "", ""},
	})

	require.Equal(t, "NODE     NOTE\n"+
		"worker1  cordoned by an administrator\n"+
		"         who gave no reason\n"+
		"worker2  -\n", shown.String())
}

func TestLiveLinesAreErasedCompletely(t *testing.T) {
	var shown strings.Builder
	c := newTerminal(&shown, 30, 5)

	c.setLiveLines([]string{strings.Repeat("x", 31)})
	c.printf("a")
	require.Contains(t, shown.String(), "\x1b[2F\x1b[Ja\n", "the terminal has broken the long line")

	c.setLiveLines(slices.Repeat([]string{"node"}, 100))
	require.Less(t, c.countRows(c.liveLines), 4, "the cursor needs a row, and the top row stays free")
}

func FuzzWrapKeepsEveryWord(f *testing.F) {
	f.Add("  Error: cannot evict   pod kube-system/coredns-qpm96 from a node", uint8(30))
	f.Fuzz(func(t *testing.T, line string, width uint8) {
		line = sanitizeLine(line)
		wrapped := strings.Join(wrap(line, int(width), 2), "\n")
		require.Equal(t, strings.Fields(line), strings.Fields(wrapped))
	})
}
