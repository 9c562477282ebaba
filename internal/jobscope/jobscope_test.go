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
