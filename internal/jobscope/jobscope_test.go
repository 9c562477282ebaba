package jobscope_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

func TestOnlyAPreviewSharesResultsAndNeverErrors(t *testing.T) {
	tests := map[string]struct {
		newScope  func(context.Context) context.Context
		wantReads int
	}{
		"a job reads each time":             {newScope: jobscope.New, wantReads: 3},
		"a preview reads until it succeeds": {newScope: jobscope.NewPreview, wantReads: 2},
		"a job that a check starts in a preview reads each time": {
			newScope:  func(ctx context.Context) context.Context { return jobscope.New(jobscope.NewPreview(ctx)) },
			wantReads: 3,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			ctx := tt.newScope(t.Context())
			reads := 0

			for _, failure := range []error{lifecycle.Unavailable, nil, nil} {
				got, err := jobscope.ReadOnceInPreview(ctx, func(context.Context) (int, error) {
					reads++
					return reads, failure
				})
				require.ErrorIs(t, err, failure)
				require.Equal(t, reads, got)
			}

			require.Equal(t, tt.wantReads, reads)
		})
	}
}

func TestRunsShareTheValuesOfTheJobButNotTheirOwn(t *testing.T) {
	job := jobscope.New(t.Context())
	first, second := jobscope.WithRun(job, new(jobscope.Cache)), jobscope.WithRun(job, new(jobscope.Cache))

	*jobscope.SharedValue[int](first) = 1
	*jobscope.OfRun(first).Value[int]("a") = 2
	*jobscope.OfRun(job).Value[int]("a") = 3

	require.Equal(t, 1, *jobscope.SharedValue[int](second))
	require.Equal(t, 2, *jobscope.OfRun(jobscope.New(first)).Value[int]("a"))
	require.Zero(t, *jobscope.OfRun(first).Value[int]("b"))
	require.Zero(t, *jobscope.OfRun(first).Value[uint]("a"))
	require.Zero(t, *jobscope.OfRun(second).Value[int]("a"))
	require.Zero(t, *jobscope.OfRun(job).Value[int]("a"), "nothing is kept outside a run")
}
