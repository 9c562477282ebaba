// Package variants saves a test's sample text the way that other systems and editors do.
package variants

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Of returns files, by name, that an editor shows as text.
func Of(text string) map[string]string {
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	asUTF16 := func(order binary.AppendByteOrder) string {
		var data []byte
		for _, unit := range utf16.Encode([]rune("\ufeff" + crlf)) {
			data = order.AppendUint16(data, unit)
		}
		return string(data)
	}

	return map[string]string{
		"unchanged":        text,
		"CRLF":             crlf,
		"CR":               strings.ReplaceAll(text, "\n", "\r"),
		"byte order mark":  "\ufeff" + crlf,
		"UTF-16LE":         asUTF16(binary.LittleEndian),
		"UTF-16BE":         asUTF16(binary.BigEndian),
		"no final newline": strings.TrimSuffix(text, "\n"),
		"blank lines":      "\n" + text + "\n\n",
	}
}
