// Package safejson makes JSON safe to show on a terminal. encoding/json and log/slog escape only
// the control characters below U+0020, but some terminals also obey those from U+0080 to U+009F.
package safejson

import (
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"
)

// Escape returns equivalent JSON in which the control characters U+007F to U+009F are escaped.
// Bytes that are not UTF-8 become U+FFFD, as they would in a decoder.
func Escape(text []byte) []byte {
	escaped := make([]byte, 0, len(text))
	for _, r := range string(text) {
		if r > ' ' && unicode.IsControl(r) { // JSON has these only in strings
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
		} else {
			escaped = utf8.AppendRune(escaped, r)
		}
	}
	return escaped
}

// NewWriter returns a writer that applies [Escape] to each write. A write must not end within a
// character, which those of json.Encoder and slog.JSONHandler never do.
func NewWriter(w io.Writer) io.Writer { return writer{w} }

type writer struct{ to io.Writer }

func (w writer) Write(p []byte) (int, error) {
	if _, err := w.to.Write(Escape(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}
