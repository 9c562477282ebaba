package job_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

func TestLabelIsLimitedTo4KiB(t *testing.T) {
	site := newTestSite()
	jobs := job.New(site.store, site.jobKind())
	label := func(bytes int) job.Option {
		return job.WithLabels(map[string]string{"k": strings.Repeat("v", bytes-1)})
	}

	_, tooLong := jobs.Submit(t.Context(), newFlashSpec("a"), label(4097))
	_, longest := jobs.Submit(t.Context(), newFlashSpec("a"), label(4096))

	require.ErrorIs(t, tooLong, lifecycle.Invalid)
	require.NoError(t, longest)
}
