// Package errtest has assertions for this module's errors.
package errtest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// RequireKind stops the test unless both errors.Is and [lifecycle.KindOf] find the kind in err.
// On its own, errors.Is would also accept an error of another kind whose cause has this kind.
func RequireKind(tb testing.TB, kind lifecycle.Kind, err error) {
	tb.Helper()
	require.ErrorIs(tb, err, kind)
	require.Equal(tb, kind, lifecycle.KindOf(err), "%v", err)
}
