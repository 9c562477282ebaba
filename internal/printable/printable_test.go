package printable_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/printable"
)

func TestLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                      "",
		" a \r\n\tb\n":          "a b",
		"\x1b[2Ja\u202eb\xffc":  "[2Ja b c",
		"0123456789":            "0123456789",
		"0123456789a":           "0123456…",
		"éééééé":                "ééé…",
		"a                   b": "a b",
	} {
		require.Equal(t, want, printable.SanitizeLine(text, 10), "%q", text)
	}
}

func TestReplaceControlsDropsOnlyFormatting(t *testing.T) {
	const output = "\x1b[31merror\x1b[0m\r\r\n5%\r100%\x1b[2J\r"

	require.Equal(t, "error\n5% 100%\uFFFD[2J", printable.ReplaceControls(output))
}
