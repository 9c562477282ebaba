package fakes_test

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

var (
	fieldName = regexp.MustCompile(`(?:^| +)([A-Za-z_]+)=`)
	author    = regexp.MustCompile(` \[root@.*?\]`)
)

// normalizeScontrolLine reduces a line of scontrol's output to the parts that are the same at every
// site: the names of all fields, and the values that matter.
func normalizeScontrolLine(line string) string {
	if !strings.HasPrefix(line, "NodeName=") {
		return line
	}

	line = author.ReplaceAllString(line, "")
	line, reason, _ := strings.Cut(line, " Reason=")
	var names []string
	for _, m := range fieldName.FindAllStringSubmatch(line, -1) {
		names = append(names, m[1])
	}

	value := func(field string) string { return regexp.MustCompile(field + `=(\S*)`).FindStringSubmatch(line)[1] }
	return fmt.Sprintf("%s is %s with %s CPUs, reason %q, unknown start: %t, fields %s",
		value("NodeName"), value(" State"), value("CPUAlloc"), reason,
		value("BootTime") == "None", strings.Join(names, " "))
}

// runScontrol returns the normalized output of a command, followed by "= STATUS".
func runScontrol(m *fakes.Machine, command string) (lines []string) {
	command, reason, hasReason := strings.Cut(command, " Reason=") // a reason may contain spaces
	args := strings.Fields(command)
	if hasReason {
		args = append(args, "Reason="+reason)
	}

	var out bytes.Buffer
	status := fakeaccess.MachineOf(m).Scontrol(args, &out, &out)

	for line := range strings.Lines(out.String()) {
		lines = append(lines, normalizeScontrolLine(strings.TrimSuffix(line, "\n")))
	}
	return append(lines, fmt.Sprintf("= %d", status))
}

// The fake gives the same responses as a recording of the real scontrol.
func TestScontrolAsRecorded(t *testing.T) {
	text, err := os.ReadFile("testdata/scontrol-22.05.8.txt")
	require.NoError(t, err)

	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Workers: 1, Compute: 8})
		var command string
		var got, want []string

		for line := range strings.Lines(string(text)) {
			line = strings.TrimSuffix(line, "\n")
			marker, rest, _ := strings.Cut(line, " ")
			switch marker {
			case "#": // a comment
			case "$": // a command
				command = rest
				got, want = runScontrol(cluster.Machine("ncn-w001"), command), nil
			case "=": // its exit status
				require.Equal(t, append(want, line), got, command)
			case "~": // a pause
				pause, err := time.ParseDuration(rest)
				require.NoError(t, err)
				time.Sleep(pause)
			case "!": // a job starts
				var number int
				var length string
				_, err := fmt.Sscanf(rest, "job nid%d %s", &number, &length)
				require.NoError(t, err)
				d, err := time.ParseDuration(length)
				require.NoError(t, err)
				cluster.Compute().RunJobs(cluster.Compute().Nodes()[number-1], d)
			default: // a line of output
				want = append(want, normalizeScontrolLine(line))
			}
		}
	})
}
