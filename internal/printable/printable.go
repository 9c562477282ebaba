// Package printable makes text from nodes, BMCs and services safe for terminals, logs and errors,
// and shortens long lists.
package printable

import (
	"regexp"
	"strings"
	"unicode"
)

const ellipsis = "…"

// SanitizeLine returns text as one line of valid UTF-8. Each run of spaces and unprintable
// characters becomes one space. A line of more than limit bytes is cut to limit, including a final
// "…". Redact secrets first, so that truncation cannot leave part of one.
func SanitizeLine(text string, limit int) string {
	var line []byte
	for word := range strings.FieldsFuncSeq(text, isSeparator) {
		if len(line) > 0 {
			line = append(line, ' ')
		}
		line = append(line, word[:min(len(word), limit+1)]...)
		if len(line) > limit {
			return strings.ToValidUTF8(string(line[:max(limit-len(ellipsis), 0)]), "") + ellipsis
		}
	}
	return string(line)
}

// formatting matches what programs such as apt and kubeadm add to their output for a terminal:
// colors, the request to clear a line, and carriage returns at the end of a line.
var formatting = regexp.MustCompile(`(?m)\x1b\[[0-9;]*[mK]|\r+$`)

// ReplaceControls returns text with U+FFFD in place of each character that could control a
// terminal. Newlines and tabs stay, colors are dropped, and a carriage return within a line becomes
// a space.
func ReplaceControls(text string) string {
	if strings.ContainsAny(text, "\x1b\r") {
		text = strings.ReplaceAll(formatting.ReplaceAllString(text, ""), "\r", " ")
	}
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' || unicode.IsGraphic(r) {
			return r
		}
		return unicode.ReplacementChar
	}, text)
}

func isSeparator(r rune) bool { return r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r) }
