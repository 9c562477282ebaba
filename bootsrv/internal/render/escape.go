package render

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	texttemplate "text/template"
	"unicode"
	"unicode/utf8"
)

// escapeFuncs returns the template functions that escape a value for its context. Parse adds the
// variable's name as the first argument. Each function returns an error for a value that cannot be
// escaped. The errors never contain the value.
func escapeFuncs() texttemplate.FuncMap {
	return texttemplate.FuncMap{
		"sh": escapeShell, "arg": requireSafeKernelArg, "json": escapeJSON, "yaml": escapeYAML,
		"token": requireSafeToken,
	}
}

// valueError names the variable with the bad value. The error does not contain the value, which may
// be a secret.
type valueError struct{ name, text string }

func (e *valueError) Error() string { return e.name + " " + e.text }

// scalarText returns a value as text.
func scalarText(name string, v any) (string, error) {
	switch v := v.(type) {
	case string:
		return v, nil
	case bool, int, int64, float64:
		return fmt.Sprint(v), nil
	case nil:
		return "", &valueError{name, "is not set"}
	}
	return "", &valueError{name, "is not one value: print its parts"}
}

// requireSafeToken accepts only characters without a special meaning in shells, kickstart files,
// JSON strings and kernel command lines.
func requireSafeToken(name string, v any) (string, error) {
	s, err := scalarText(name, v)
	if err != nil {
		return "", err
	}

	isUnsafe := func(r rune) bool {
		if r == '[' || r == ']' {
			return name != ".base" // the base URL may contain an IPv6 address
		}
		return !IsSafeUnescapedRune(r)
	}
	if strings.ContainsFunc(s, isUnsafe) {
		return "", &valueError{
			name, "has characters besides A-Z a-z 0-9 . _ : / @ + , = -: escape the value with sh, arg, json or yaml",
		}
	}
	return s, nil
}

// IsSafeUnescapedRune reports whether r is safe without escaping in all supported contexts.
func IsSafeUnescapedRune(r rune) bool {
	isAlnum := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9')
	return isAlnum || strings.ContainsRune("._:/@+,=-", r)
}

// escapeShell returns the value as one quoted word of a POSIX shell. Control characters and line
// separators are refused: a shell would accept most of them, but kickstart files are split into
// lines first.
func escapeShell(name string, v any) (string, error) {
	s, err := scalarText(name, v)
	if err != nil {
		return "", err
	}
	if strings.ContainsFunc(s, isControl) {
		return "", &valueError{name, "has a line break or another control character, which a shell word cannot contain"}
	}
	return QuoteShell(s), nil
}

// QuoteShell quotes s for a POSIX shell.
func QuoteShell(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// isControl reports whether r is a control character, except tab, or a line separator. These
// include all line ends of Python's str.splitlines, and so of the kickstart parser.
func isControl(r rune) bool {
	if r == '\t' {
		return false
	}
	return unicode.IsControl(r) || r == '\u2028' || r == '\u2029'
}

// requireSafeKernelArg accepts a value that is one argument of a kernel command line, even after a
// shell, GRUB or iPXE has parsed it.
func requireSafeKernelArg(name string, v any) (string, error) {
	s, err := scalarText(name, v)
	if err != nil {
		return "", err
	}

	isUnsafe := func(r rune) bool { return r <= ' ' || r >= 0x7f || strings.ContainsRune("\"'`\\$;&|<>(){}", r) }
	if strings.ContainsFunc(s, isUnsafe) || strings.HasPrefix(s, "#") {
		return "", &valueError{
			name, "is not one kernel argument: it has a space, a quote, a control character, or a character that " +
				"boot loaders interpret",
		}
	}
	return s, nil
}

// escapeJSON returns a JSON value on one line.
func escapeJSON(name string, v any) (string, error) {
	if v == nil {
		return "", &valueError{name, "is not set"}
	}
	if s, ok := v.(string); ok && !utf8.ValidString(s) {
		return "", &valueError{name, "is not UTF-8"}
	}

	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false) // no browser reads this
	if err := enc.Encode(v); err != nil {
		return "", &valueError{name, "cannot be written as JSON"}
	}

	// U+0085 is the only line separator that package json does not escape.
	return strings.ReplaceAll(strings.TrimSuffix(b.String(), "\n"), "\u0085", `\u0085`), nil
}

// escapeYAML returns a double-quoted YAML scalar, by YAML 1.2 section 7.3.1.
func escapeYAML(name string, v any) (string, error) {
	s, err := scalarText(name, v)
	if err != nil {
		return "", err
	}
	if !utf8.ValidString(s) {
		return "", &valueError{name, "is not UTF-8"}
	}
	return quoteYAML(s), nil
}

func quoteYAML(s string) string {
	b := []byte{'"'}
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', byte(r))
		case r == '\n':
			b = append(b, `\n`...)
		case r == '\t':
			b = append(b, `\t`...)
		case unicode.IsControl(r):
			b = append(append(b, `\x`...), hexByte(byte(r))...)
		case r == '\u2028' || r == '\u2029' || r == '\ufeff' || r == '\ufffe' || r == '\uffff':
			b = append(append(b, `\u`...), strconv.FormatInt(int64(r), 16)...) // four digits each
		default:
			b = utf8.AppendRune(b, r)
		}
	}
	return string(append(b, '"'))
}

func hexByte(c byte) string {
	return string([]byte{"0123456789abcdef"[c>>4], "0123456789abcdef"[c&15]})
}
