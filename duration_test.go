package lifecycle_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestDurationIsAStringInJSON(t *testing.T) {
	want := lifecycle.Duration(90 * time.Minute)
	text, err := json.Marshal(want)
	require.NoError(t, err)
	require.Equal(t, `"1h30m0s"`, string(text))

	for _, text := range []string{`"90m"`, `"1h30m0s"`} {
		t.Run("accepts "+text, func(t *testing.T) {
			var got lifecycle.Duration
			require.NoError(t, json.Unmarshal([]byte(text), &got))
			require.Equal(t, want, got)
		})
	}

	t.Run("null keeps the value", func(t *testing.T) {
		got := want
		require.NoError(t, json.Unmarshal([]byte(`null`), &got))
		require.Equal(t, want, got)
	})

	for _, text := range []string{`30`, `0`, `"30"`, `""`, `"soon"`, `true`} {
		t.Run("rejects "+text, func(t *testing.T) {
			err := json.Unmarshal([]byte(text), new(lifecycle.Duration))

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, text+" is not a duration")
		})
	}
}

func TestDurationInDaysNamesTheUnits(t *testing.T) {
	err := json.Unmarshal([]byte(`"1d"`), new(lifecycle.Duration))

	require.ErrorContains(t, err, "s, m or h")
}
