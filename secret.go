package lifecycle

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"unique"
)

const redacted = "[redacted]"

// Secret holds a password, token or key. Printing, logging or marshaling a Secret gives a
// placeholder. Only [Secret.Reveal] returns the value, so that a review finds every use.
//
// The zero Secret is empty. A Secret may be copied and compared, and is safe for concurrent use.
type Secret struct {
	// The handle hides the value even where fmt does not call the methods below: a Secret in an
	// unexported field prints as an address.
	value unique.Handle[string]
}

// NewSecret returns value as a Secret.
func NewSecret(value string) Secret {
	if value == "" {
		return Secret{}
	}
	return Secret{unique.Make(value)}
}

// Reveal returns the value.
func (s Secret) Reveal() string {
	if s.IsZero() {
		return ""
	}
	return s.value.Value()
}

// IsZero reports whether the secret is empty.
func (s Secret) IsZero() bool { return s == Secret{} }

// Redact replaces the secret in text with a placeholder, even if the secret was quoted once or
// twice by JSON, Go's %q or a shell. Call Redact before truncating the text, or part of the secret
// may remain.
func (s Secret) Redact(text string) string {
	if s.IsZero() {
		return text
	}

	forms := []string{s.Reveal()}
	for range 2 {
		for _, form := range slices.Clone(forms) {
			forms = append(forms, quotedForms(form)...)
		}
		slices.Sort(forms)
		forms = slices.Compact(forms)
	}

	slices.SortFunc(forms, func(a, b string) int { return len(b) - len(a) }) // a form may contain a shorter one
	for _, form := range forms {
		text = strings.ReplaceAll(text, form, redacted)
	}
	return text
}

// quotedForms returns the forms of text between quotes, as JSON, Go and shells write them.
func quotedForms(text string) []string {
	inner := func(quoted string) string { return quoted[1 : len(quoted)-1] }
	htmlSafeJSON, _ := json.Marshal(text) // cannot fail for a string
	var plainJSON strings.Builder
	encoder := json.NewEncoder(&plainJSON)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(text)

	return []string{
		inner(strconv.Quote(text)),
		inner(strconv.QuoteToASCII(text)),
		inner(string(htmlSafeJSON)),
		inner(strings.TrimSpace(plainJSON.String())),
		strings.ReplaceAll(text, "'", `'\''`),                      // a shell's single quotes
		strings.ReplaceAll(text, "'", `'"'"'`),                     // the same, as Python's shlex writes them
		backslashEscapeChars(text, "\\\"$`"),                       // a shell's double quotes
		backslashEscapeChars(text, "\\\"$`!' \t&|;<>()[]{}*?#~^,"), // bash's printf %q
	}
}

// backslashEscapeChars puts a backslash before each of the characters.
func backslashEscapeChars(text, characters string) string {
	var b strings.Builder
	for _, r := range text {
		if strings.ContainsRune(characters, r) {
			b.WriteByte('\\')
		}
		b.WriteRune(r)
	}
	return b.String()
}

// String returns a placeholder.
func (Secret) String() string { return redacted }

// GoString returns a placeholder.
func (Secret) GoString() string { return redacted }

// Format writes a placeholder for every verb.
func (Secret) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// MarshalJSON returns a placeholder.
func (Secret) MarshalJSON() ([]byte, error) { return json.Marshal(redacted) }

// LogValue returns a placeholder.
func (Secret) LogValue() slog.Value { return slog.StringValue(redacted) }
