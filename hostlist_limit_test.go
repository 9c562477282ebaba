package lifecycle_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestOverlongHostNamesAreRefused(t *testing.T) {
	tests := map[string]string{
		"one name":        strings.Repeat("n", 254),
		"a long prefix":   strings.Repeat("n", 4000) + "[1-99999]",
		"a long number":   "n[" + strings.Repeat("0", 4000) + "1-99999]",
		"the last number": strings.Repeat("n", 252) + "[9-10]",
	}

	for name, list := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := lifecycle.ExpandHosts(list)

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "at most 253 characters")
		})
	}
}

func TestErrorDoesNotRepeatAnOverlongName(t *testing.T) {
	err := lifecycle.CheckName(strings.Repeat("n", 900_000))

	require.ErrorContains(t, err, "at most 253 characters")
	require.Less(t, len(err.Error()), 200)
}
