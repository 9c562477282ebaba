package output_test

import (
	"bytes"
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

func TestBufferKeepsAllOrNothing(t *testing.T) {
	b := output.NewBuffer(4)
	_, err := b.Write([]byte("1234"))
	require.NoError(t, err)
	require.Equal(t, "1234", string(b.Bytes()))

	for range 2 { // the second write would fit the emptied buffer
		_, err = b.Write([]byte("5"))
		require.ErrorIs(t, err, output.ErrTooLarge)
		require.Nil(t, b.Bytes())
	}
}

func TestCollectFailsEvenIfTheRunnerIgnoresTheWriteError(t *testing.T) {
	tests := map[string]struct {
		chunk   string // is repeated to fill a MiB
		mib     int
		wantMiB int
		wantErr error
	}{
		"more than a result holds": {chunk: "x", mib: 65, wantMiB: 65},
		"too many bytes":           {chunk: "x", mib: 257, wantErr: output.ErrTooLarge},
		"too many lines":           {chunk: "\n", mib: 8, wantErr: output.ErrTooLarge},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			chunk := bytes.Repeat([]byte(tt.chunk), 1<<20)
			run := func(_ context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
				for range tt.mib {
					_, _ = cmd.Stdout.Write(chunk)
				}
				return lifecycle.Result{}, nil
			}

			out, err := output.Collect(t.Context(), run, lifecycle.Command{Name: "list"})

			require.ErrorIs(t, err, tt.wantErr)
			require.Equal(t, tt.wantMiB<<20, len(out.Stdout)) //nolint:testifylint // Len would print the output
		})
	}
}

func TestTailKeepsTheEnd(t *testing.T) {
	var tail output.Tail
	require.Nil(t, tail.Bytes())

	for _, letter := range "abcd" {
		n, err := tail.Write(bytes.Repeat([]byte{byte(letter)}, 100<<10))
		require.NoError(t, err)
		require.Equal(t, 100<<10, n)
	}
	_, _ = tail.Write([]byte("!"))

	require.Equal(t, append(bytes.Repeat([]byte("d"), 64<<10-1), '!'), tail.Bytes())
}
