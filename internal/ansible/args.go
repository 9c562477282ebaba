package ansible

import (
	"errors"
	"regexp"
	"strings"
)

const quoted = `\\.|'[^']*'|"(?:[^"\\]|\\.)*"`

var (
	quotedPattern = regexp.MustCompile(quoted)
	wordPattern   = regexp.MustCompile(`(?:[^\s'"\\]|` + quoted + `)+`)
	// optionPattern matches the options of ssh that take the next word as their value.
	optionPattern = regexp.MustCompile(`^-\w*[BbcDEeFIiJLlmOoPpQRSWw]$`)
)

// splitArgs splits like Python's shlex, which expands nothing.
func splitArgs(text string) (words []string, err error) {
	if strings.TrimSpace(wordPattern.ReplaceAllString(text, "")) != "" {
		return nil, errors.New("a quote is not closed")
	}
	for _, word := range wordPattern.FindAllString(text, -1) {
		word = quotedPattern.ReplaceAllStringFunc(word, func(q string) string {
			switch q[0] {
			case '\\':
				return q[1:]
			case '"':
				return strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(q[1 : len(q)-1])
			}
			return q[1 : len(q)-1]
		})
		isValue := len(words) > 0 && optionPattern.MatchString(words[len(words)-1])
		switch {
		case word == "":
		case word[0] != '-' && !isValue: // ssh would take it for the host
			return nil, errors.New("it has a word that is not an option of ssh")
		default:
			words = append(words, word)
		}
	}
	return words, nil
}
