package level_test

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestCommandSelectsTheLevel(t *testing.T) {
	tests := map[string]struct {
		short, run, env string

		wantLevel                    string
		skipsSlowTest, skipsLongTest bool
	}{
		"go test -short": {short: "true", wantLevel: "quick", skipsSlowTest: true, skipsLongTest: true},
		"go test":        {short: "false", wantLevel: "normal", skipsLongTest: true},
		"go test -run":   {short: "false", run: "TestLong", wantLevel: "normal"},
		"full level":     {short: "false", env: "full", wantLevel: "full"},
		"-short wins over all": {
			short: "true", run: "TestLong", env: "full",
			wantLevel: "quick", skipsSlowTest: true, skipsLongTest: true,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			setFlag(t, "test.short", tt.short)
			setFlag(t, "test.run", tt.run)
			t.Setenv("LIFECYCLE_TEST_LEVEL", tt.env)
			if level.RaceEnabled {
				tt.wantLevel = "quick"
			}
			slow, long := &skipRecorder{TB: t}, &skipRecorder{TB: t}

			level.SkipIfQuick(slow, "takes seconds")
			level.SkipUnlessFull(long, "takes minutes")

			require.Equal(t, tt.skipsSlowTest, slow.skipped)
			require.Equal(t, tt.skipsLongTest, long.skipped)
			require.Equal(t, tt.wantLevel, level.Size("quick", "normal", "full"))
		})
	}
}

func setFlag(t *testing.T, name, value string) {
	previous := flag.Lookup(name).Value.String()
	require.NoError(t, flag.Set(name, value))
	t.Cleanup(func() { require.NoError(t, flag.Set(name, previous)) })
}

type skipRecorder struct {
	testing.TB
	skipped bool
}

func (r *skipRecorder) Skip(...any) { r.skipped = true }
