package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

func TestLogsFollowPrintsEachAttemptOnceUntilTheJobEnds(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.detach("reboot ncn-w001 --confirm ncn-w001")

		o.expect(exitUsage, "logs -f -o json "+id)
		o.expect(exitFailed, "logs -f --timeout 1m "+id)
		stdout, _ := o.expect(exitOK, "show -o json "+id)
		require.NotContains(o.t, stdout, "paused")

		followed := make(chan string, 1)
		go func() {
			_, stdout, _ := o.run("logs", "-f", id)
			followed <- stdout
		}()
		synctest.Wait()
		o.expect(exitOK, "continue "+id)

		// Only "logs -f" also prints a line when a step begins.
		var results strings.Builder
		for line := range strings.Lines(<-followed) {
			if !strings.Contains(line, ": begun: ") {
				results.WriteString(line)
			}
		}
		all, _ := o.expect(exitOK, "logs "+id)
		require.NotEmpty(o.t, all)
		require.Equal(o.t, all, results.String())
	})
}
