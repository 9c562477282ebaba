package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/scaletest"
)

// BenchmarkAgedJournal creates maintenance sessions for later days. Each session stays open and
// slows the next POST, so compare equal numbers of requests: -benchtime 20x.
func BenchmarkAgedJournal(b *testing.B) {
	for _, endedRuns := range []int{0, 20_000} {
		b.Run(fmt.Sprintf("post/ended=%d", endedRuns), func(b *testing.B) {
			dir := filepath.Join(b.TempDir(), "lab")
			l, err := lab.Start(b.Context(), lab.Config{Dir: dir})
			require.NoError(b, err)
			defer l.Close()
			require.NoError(b, scaletest.PointSiteAtOldJournal(b.Context(), l.SiteFile(), endedRuns))
			config := listenOnAnyPort(b, l)
			cmd, url, _ := startServer(b, l.ServerConfigPath())
			defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()

			c := client{b, strings.TrimSuffix(url, "/apis/nls/v1"), fetchToken(b, dir, config)}
			at := time.Now()
			post := func() {
				at = at.AddDate(0, 0, 1)
				const session = `{"hosts":["ncn-w001"],"state":"MAINTENANCE","workflow":"default","maintenance_at":%q}`
				var response any
				body := fmt.Sprintf(session, at.Format(time.RFC3339))
				status := c.sendRequest("POST", "/v1/maintenance", body, &response)
				require.Equal(b, 200, status, "%v", response)
			}
			post() // the server fetches the keys of the token's issuer

			for b.Loop() {
				post()
			}
		})
	}
}
