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

// normalizeScontrolLine is a line of scontrol without what differs from site to site: the names of
// all fields, and the values that matter.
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
	return fmt.Sprintf("%s is %s with %s CPUs, reason %q, unknown start: %t, fields %s", value("NodeName"),
		value(" State"), value("CPUAlloc"), reason,
		value("BootTime") == "None", strings.Join(names, " "))
}

// The fake gives the same responses as a recording of the real scontrol.
func TestScontrolAsRecorded(t *testing.T) {
	text, err := os.ReadFile("testdata/scontrol-22.05.8.txt")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Workers: 1, Compute: 8})
		var asked string
		var got, want []string
		for line := range strings.Lines(string(text)) {
			line = strings.TrimSuffix(line, "\n")
			what, rest, _ := strings.Cut(line, " ")
			switch what {
			case "#":
			case "$":
				args, reason, hasReason := strings.Cut(rest, " Reason=")
				list := strings.Fields(args)
				if hasReason {
					list = append(list, "Reason="+reason)
				}
				var out bytes.Buffer
				status := fakeaccess.MachineOf(w.Machine("ncn-w001")).Scontrol(list, &out, &out)
				asked, want, got = rest, nil, nil
				for said := range strings.Lines(out.String()) {
					got = append(got, normalizeScontrolLine(strings.TrimSuffix(said, "\n")))
				}
				got = append(got, fmt.Sprintf("= %d", status))
			case "=":
				require.Equal(t, append(want, line), got, asked)
			case "~":
				pause, err := time.ParseDuration(rest)
				require.NoError(t, err)
				time.Sleep(pause)
			case "!":
				var number int
				var length string
				_, err := fmt.Sscanf(rest, "job nid%d %s", &number, &length)
				require.NoError(t, err)
				d, err := time.ParseDuration(length)
				require.NoError(t, err)
				w.Compute().RunJobs(w.Compute().Nodes()[number-1], d)
			default:
				want = append(want, normalizeScontrolLine(line))
			}
		}
	})
}
