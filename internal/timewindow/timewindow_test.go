package timewindow_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/timewindow"
)

func TestMidnightIsTheEndOfTheDay(t *testing.T) {
	saturday := time.Date(2030, 2, 2, 0, 0, 0, 0, time.UTC)
	tests := map[string]struct{ opens, closes time.Duration }{ // from the start of Saturday
		"Sat 22:00-24:00 utc": {22 * time.Hour, 24 * time.Hour},
		"Sat 22:00-00:00":     {22 * time.Hour, 24 * time.Hour},
		"Sat 00:00-24:00":     {0, 24 * time.Hour},
		"Sat 24:00-05:00":     {24 * time.Hour, 29 * time.Hour},
		"Sat 24:00-00:00":     {24 * time.Hour, 48 * time.Hour},
	}
	for text, want := range tests {
		t.Run(text, func(t *testing.T) {
			window, err := timewindow.Parse(text)
			require.NoError(t, err)
			var set timewindow.Set
			require.NoError(t, set.Add(window))

			_, opens := set.IsOpenAt(saturday.Add(-time.Hour))

			require.Equal(t, want.opens, opens.Sub(saturday))
			require.Equal(t, want.closes, set.ClosesAfter(opens).Sub(saturday))
		})
	}
}
