package bss

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

// Params is a kernel command line that can be edited word by word. Everything else stays unchanged,
// byte for byte: order, repeated keys, bare flags, blanks. Words are split as in the kernel
// (lib/cmdline.c, next_arg): at white space outside double quotes. The first "=" ends the key.
//
// The zero Params is the empty command line. A copy is independent of its original. A Params is not
// safe for concurrent use while it is edited.
type Params struct {
	words []kernelParam
	tail  string // white space after the last word
}

type kernelParam struct {
	lead string // white space before the word
	text string // as written, quotes included
}

const whitespace = " \t\n\v\f\r"

// ParseParams splits a command line into words. Every line is accepted, and [Params.String] returns
// it unchanged.
func ParseParams(line string) Params {
	var p Params
	for line != "" {
		rest := strings.TrimLeft(line, whitespace)
		lead := line[:len(line)-len(rest)]
		if rest == "" {
			p.tail = lead
			break
		}

		n := firstParamLen(rest)
		p.words = append(p.words, kernelParam{lead, rest[:n]})
		line = rest[n:]
	}
	return p
}

func firstParamLen(s string) int {
	quoted := false
	for i := range len(s) {
		switch {
		case s[i] == '"':
			quoted = !quoted
		case !quoted && strings.IndexByte(whitespace, s[i]) >= 0:
			return i
		}
	}
	return len(s)
}

// String returns the command line.
func (p Params) String() string {
	var b strings.Builder
	for _, w := range p.words {
		b.WriteString(w.lead)
		b.WriteString(w.text)
	}
	b.WriteString(p.tail)
	return b.String()
}

// splitKeyValue returns key and value without the quotes around them: a="b c" and "a=b c" mean the
// same to the kernel.
func (p kernelParam) splitKeyValue() (key, value string) {
	text := p.text
	if strings.HasPrefix(text, `"`) {
		text = strings.TrimSuffix(text[1:], `"`)
	}
	key, value, _ = strings.Cut(text, "=")
	if strings.HasPrefix(value, `"`) {
		value = strings.TrimSuffix(value[1:], `"`)
	}
	return key, value
}

func (p kernelParam) hasKey(key string) bool {
	k, _ := p.splitKeyValue()
	return k == key
}

// Get returns the value of the last occurrence of key, which is the one that most programs use. A
// bare flag has the value "".
func (p Params) Get(key string) (value string, ok bool) {
	all := p.Values(key)
	if len(all) == 0 {
		return "", false
	}
	return all[len(all)-1], true
}

// Values returns the values of every occurrence of key, in order.
func (p Params) Values(key string) []string {
	var values []string
	for _, w := range p.words {
		if k, v := w.splitKeyValue(); k == key {
			values = append(values, v)
		}
	}
	return values
}

// Set replaces the first occurrence of key by key=value and removes the others, or appends
// key=value. A value with blanks must be quoted as a whole ("a b", quotes included). Set returns
// Invalid, and leaves p unchanged, if the key or value is not allowed on a command line or the line
// has unbalanced quotes.
func (p *Params) Set(key, value string) error {
	if err := p.validateParam(key, value); err != nil {
		return err
	}

	first := slices.IndexFunc(p.words, func(w kernelParam) bool { return w.hasKey(key) })
	if first < 0 {
		p.appendWord(key + "=" + value)
		return nil
	}

	words := slices.Clone(p.words[:first+1])
	words[first].text = key + "=" + value
	for _, w := range p.words[first+1:] {
		if !w.hasKey(key) {
			words = append(words, w)
		}
	}
	p.words = words
	return nil
}

func (p *Params) appendWord(text string) {
	lead := p.tail
	if lead == "" && len(p.words) > 0 {
		lead = " "
	}
	p.words = append(slices.Clip(p.words), kernelParam{lead, text})
	p.tail = ""
}

// Remove removes every occurrence of key, and reports whether there was one.
func (p *Params) Remove(key string) bool {
	var words []kernelParam
	for _, w := range p.words {
		if !w.hasKey(key) {
			words = append(words, w)
		}
	}
	if len(words) == len(p.words) {
		return false
	}

	if len(words) > 0 {
		words[0].lead = p.words[0].lead // keep the blanks at the beginning of the line
	}
	p.words = words
	return true
}

var paramKeyPattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.:,@/+-]*$`)

func (p *Params) validateParam(key, value string) error {
	switch {
	case !paramKeyPattern.MatchString(key):
		return lifecycle.Invalid.Errorf(
			"%q cannot be a key on a kernel command line: use letters, digits and _.:,@/+-", key)
	case !isValidParamValue(value):
		return lifecycle.Invalid.Errorf(
			"the value of %s does not fit on a kernel command line: no control characters, and blanks only inside "+
				"one pair of double quotes",
			key,
		)
	case !p.hasBalancedQuotes():
		return lifecycle.Invalid.Errorf("the command line ends inside a quoted word: repair it first")
	}
	return nil
}

func isValidParamValue(value string) bool {
	inner, quoted := strings.CutPrefix(value, `"`)
	if quoted {
		var closed bool
		if inner, closed = strings.CutSuffix(inner, `"`); !closed {
			return false
		}
	}

	isForbidden := func(r rune) bool {
		endsWord := r == ' ' && !quoted
		return endsWord || r == '"' || r == utf8.RuneError || !unicode.IsPrint(r)
	}
	return !strings.ContainsFunc(inner, isForbidden)
}

// hasBalancedQuotes reports whether the quotes of the line match, so that a word can be appended.
func (p *Params) hasBalancedQuotes() bool {
	return len(p.words) == 0 || strings.Count(p.words[len(p.words)-1].text, `"`)%2 == 0
}
