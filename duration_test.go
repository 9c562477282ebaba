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

	var got lifecycle.Duration
	for _, text := range []string{`"90m"`, `"1h30m0s"`, `null`} {
		require.NoError(t, json.Unmarshal([]byte(text), &got))
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{`30`, `0`, `"30"`, `""`, `"soon"`, `true`} {
		err := json.Unmarshal([]byte(text), &got)
		require.ErrorIs(t, err, lifecycle.Invalid, text)
		require.ErrorContains(t, err, text+" is not a duration")
	}
}
