package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

// countScreenRows returns how many rows of 80 columns the piped output takes once it is wrapped.
func countScreenRows(output string) (rows int) {
	for line := range strings.Lines(output) {
		rows += len(wrap(strings.TrimSuffix(line, "\n"), defaultWidth, 2))
	}
	return rows
}

func TestRebuildOfOneNodeFitsOnAScreen(t *testing.T) {
	asOperator(t, fakes.CSM16, func(o operator) {
		for _, node := range []string{"ncn-w001", "ncn-m002", "ncn-s001"} {
			plan, _ := o.expectNoChange(exitOK, "rebuild --dry-run "+node)
			require.Contains(o.t, plan, "wwn-")
			require.Less(o.t, countScreenRows(plan), defaultHeight, plan)

			prompt, _, found := strings.Cut(o.answer("no", exitRefused, "rebuild "+node), "to continue: ")
			require.True(o.t, found)
			require.Equal(o.t, strings.Count(plan, "wwn-"), strings.Count(prompt, "wwn-"))
			require.Less(o.t, countScreenRows(prompt), defaultHeight, prompt)
		}
	})
}

func TestDryRunNamesACauseOnce(t *testing.T) {
	onKubeadmSite(t, true, func(o operator) {
		for _, nodes := range []string{"worker1", "worker1 worker2 worker3"} {
			out, said := o.expectNoChange(exitRefused, "rebuild --image debian/31 --dry-run "+nodes)
			require.Equal(o.t, 1, strings.Count(out+said, "missing"), out+said)
			require.Contains(o.t, out, strings.ReplaceAll(nodes, " ", ", "))
		}
	})
}
