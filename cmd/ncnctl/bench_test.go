package main

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/scaletest"
)

// BenchmarkAgedJournal runs "ncnctl nodes" for the nine nodes of a lab.
func BenchmarkAgedJournal(b *testing.B) {
	for _, endedRuns := range []int{0, 20_000} {
		b.Run(fmt.Sprintf("nodes/ended=%d", endedRuns), func(b *testing.B) {
			l, err := lab.Start(b.Context(), lab.Config{Dir: filepath.Join(b.TempDir(), "lab")})
			require.NoError(b, err)
			defer l.Close()
			require.NoError(b, scaletest.PointSiteAtOldJournal(b.Context(), l.SiteFile(), endedRuns))
			args := []string{"--site", l.SiteFile(), "nodes"}

			for b.Loop() {
				var stderr strings.Builder
				code := run(b.Context(), args, strings.NewReader(""), io.Discard, &stderr, noEnv)
				require.Zero(b, code, stderr.String())
			}
		})
	}
}
