package envelope_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/envelope"
)

// The tests of ncn/sshrun run the command line under real shells.

func TestFilterFindsMarkersThatAreSplitAcrossWrites(t *testing.T) {
	id := envelope.NewID()
	almost := strings.TrimSuffix(id.Marker(), "]")
	own := "[[data" + almost + almost
	stream := "Welcome [" + id.Marker() + own + id.Trailer(137) + "Bye\n"

	for size := 1; size <= len(stream); size++ {
		var out strings.Builder
		filter := id.NewFilter(&out)

		for chunk := range slices.Chunk([]byte(stream), size) {
			_, err := filter.Write(chunk)
			require.NoError(t, err)
		}

		status, ok := filter.Status()
		require.True(t, ok, "writes of %d bytes", size)
		require.Equal(t, 137, status)
		require.Equal(t, own, out.String())
		require.Equal(t, "Welcome [", filter.Greeting())
	}
}

func TestTruncatedStreamHasNoStatus(t *testing.T) {
	id := envelope.NewID()
	stream := id.Marker() + "data" + id.Trailer(10)

	for size := range len(stream) {
		filter := id.NewFilter(new(strings.Builder))

		_, err := filter.Write([]byte(stream[:size]))

		require.NoError(t, err)
		_, ok := filter.Status()
		require.False(t, ok, "cut after %d bytes", size)
	}
}

func TestParseCommandLine(t *testing.T) {
	const script = "echo '\\n\\0101' größer!7\n"

	parsed, ok := envelope.ParseCommandLine(envelope.CommandLine(script))
	_, isForeignAccepted := envelope.ParseCommandLine(envelope.CommandLine(script) + "; echo 'more'")

	require.True(t, ok)
	require.Equal(t, script, parsed)
	require.False(t, isForeignAccepted)
}
