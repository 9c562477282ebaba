package docstest_test

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

const (
	noFreeze     = root + "examples/patch-run/no-freeze"
	activeFreeze = "2000-01-01 2999-01-01 Sale"
)

func runNoFreeze(t *testing.T, freezes string) (output string, err error) {
	file := filepath.Join(t.TempDir(), "freezes")
	require.NoError(t, os.WriteFile(file, []byte(freezes), 0o600))
	out, err := exec.CommandContext(t.Context(), noFreeze, file).CombinedOutput()
	return string(out), err
}

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return string(encoded)
}

func TestDocsFreezeCheck(t *testing.T) {
	// In this time zone, it is around noon, so the date cannot change during the test.
	now := time.Now().UTC()
	t.Setenv("TZ", fmt.Sprintf("NOON%+d", now.Hour()-12))
	today := now.Format(time.DateOnly)

	tests := []struct{ name, file, wantFailure string }{
		{"no freeze", "# a comment\n\n", ""},
		{"past and future", "2000-01-01 2000-01-02 Old\n2999-01-01 2999-01-02 New\n", ""},
		{"first day", today + " 2999-01-01 Sale\n", "changes are frozen"},
		{"last day, without a newline", "2000-01-01 " + today + " Sale", "changes are frozen"},
		{"bad first day", "2000-1-1 2001-01-02\n", "line 1 is not"},
		{"bad last day", "2000-01-01 2000-13-01\n", "line 1 is not"},
		{"swapped days", "\n2999-01-01 2000-01-01 Sale\n", "line 2 is not"},
		{"line numbers with CRLF", "# a comment\r\n\r\nsoon\r\n", "line 3 is not"},
		{"reason in Windows-1252", "2000-01-01 2000-01-02 No\xebl\x85 again\r\n", ""},
		{"disabled freeze", "#" + activeFreeze + "\n# " + activeFreeze, ""},
		{"appended to a comment", "# a comment" + activeFreeze, "line 1 lacks a line end"},
		{"appended to a freeze", "2000-01-01 2000-01-02 Old" + activeFreeze, "line 1 lacks a line end"},
		{"no-break space", "2000-01-01\u00a02999-01-01 Sale\n", "invisible or non-ASCII character"},
		{"UTF-16 without a mark", encodeUTF16(binary.LittleEndian, "# a\n"+activeFreeze), "has NUL bytes"},
		{"UTF-16 after UTF-8", "# a" + encodeUTF16(binary.LittleEndian, "\ufeff"+activeFreeze), "has NUL bytes"},
		{"UTF-8 after UTF-16", encodeUTF16(binary.LittleEndian, "\ufeff# a") + activeFreeze, "mixes UTF-16"},
		{"truncated UTF-16", encodeUTF16(binary.LittleEndian, "\ufeff# a\n") + "2", "cannot be decoded"},
		{"zeroed by a crash", "\x00\x00\x00\x00", "has NUL bytes"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			out, err := runNoFreeze(t, test.file)

			require.Equal(t, test.wantFailure != "", err != nil, "whether it fails: %s", out)
			require.Contains(t, out, test.wantFailure)
		})
	}

	t.Run("missing file", func(t *testing.T) {
		out, err := exec.CommandContext(t.Context(), noFreeze, filepath.Join(t.TempDir(), "missing")).CombinedOutput()

		require.Error(t, err)
		require.Contains(t, string(out), "is not a readable file")
	})
}

func TestFreezesFromWindowsDoNotStopEveryJob(t *testing.T) {
	encodings := map[string]func(string) string{
		"UTF-8":    func(text string) string { return text },
		"UTF-16LE": func(text string) string { return encodeUTF16(binary.LittleEndian, text) },
		"UTF-16BE": func(text string) string { return encodeUTF16(binary.BigEndian, text) },
	}
	for name, encode := range encodings {
		t.Run(name, func(t *testing.T) {
			out, err := runNoFreeze(t, encode("\ufeff# Freezes\r\n\r\n2001-12-20 2002-01-02 Year end\r\n"))

			require.NoError(t, err, out)

			out, err = runNoFreeze(t, encode("\ufeff2000-01-01 2999-01-01\r\n"))

			require.Error(t, err)
			require.Contains(t, out, "changes are frozen")
		})
	}
}

func TestNoLineEndLiftsAFreeze(t *testing.T) {
	for _, end := range []string{"\n", "\r\n", "\r", "\r\r\n", "\n\r", "\v", "\f", "\u0085", "\u2028", "\u2029"} {
		t.Run(fmt.Sprintf("%+q", end), func(t *testing.T) {
			out, err := runNoFreeze(t, "# Freezes"+end+"2000-01-01 2000-01-02 Old"+end+" "+activeFreeze)

			require.Error(t, err)
			require.Contains(t, out, "changes are frozen")
		})
	}
}
