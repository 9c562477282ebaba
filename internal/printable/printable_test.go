package printable_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/printable"
)

func TestLine(t *testing.T) {
	const limit = 10
	tests := []struct{ name, text, want string }{
		{"empty", "", ""},
		{"white space", " a \r\n\tb\n", "a b"},
		{"unprintable characters", "\x1b[2Ja\u202eb\xffc", "[2Ja b c"},
		{"at the limit", "0123456789", "0123456789"},
		{"over the limit", "0123456789a", "0123456…"},
		{"cut within a character", "éééééé", "ééé…"},
		{"fits once spaces are collapsed", "a                   b", "a b"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, printable.SanitizeLine(tt.text, limit))
		})
	}
}

func TestReplaceControlsDropsOnlyFormatting(t *testing.T) {
	const output = "\x1b[31merror\x1b[0m\r\r\n5%\r100%\x1b[2J\r"

	require.Equal(t, "error\n5% 100%\uFFFD[2J", printable.ReplaceControls(output))
}
