package jobscope_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

func TestOnlyAPreviewSharesAnswersAndNeverErrors(t *testing.T) {
	for ctx, want := range map[context.Context]int{jobscope.New(t.Context()): 3, jobscope.NewPreview(t.Context()): 2} {
		reads := 0
		for _, failure := range []error{lifecycle.Unavailable, nil, nil} {
			got, err := jobscope.ReadOnceInPreview(ctx, func(context.Context) (int, error) {
				reads++
				return reads, failure
			})
			require.ErrorIs(t, err, failure)
			require.Equal(t, reads, got)
		}
		require.Equal(t, want, reads)
	}
}
