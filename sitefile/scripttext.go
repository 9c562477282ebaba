package sitefile

import (
	"errors"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

var (
	scriptKeyPattern = regexp.MustCompile(`^(compute\.(reboot|image|health)|notify\.run|\w+\[\d+\]\.(run|check))$`)
	lineBreakPattern = regexp.MustCompile(`\r\n|[\r\n\x{85}\x{2028}\x{2029}]`)

	// continuedPattern matches two lines that the shell can read as one command or list.
	continuedPattern = regexp.MustCompile(`([;&|({]|\b(then|else|do))\n|\n[-&|>]`)
	// needsLineEndPattern matches a line that ends in a comment or a backslash.
	needsLineEndPattern = regexp.MustCompile(`^#|\s#[^'"]*$|\\$`)
	closedQuotesPattern = regexp.MustCompile(`^(?s:\\.|'[^']*'|"(\\.|[^"\\])*"|[^'"\\])*$`)
)

// checkScriptSource returns an error if YAML has changed the meaning of a script. source has the
// lines of the file.
func checkScriptSource(source []string, script *yaml.Node) error {
	if script.Style == 0 && script.LineComment != "" && !closedQuotesPattern.MatchString(script.Value) {
		return errors.New(`YAML cuts the script at " #": write "|" after the key, and the script below it`)
	}
	if script.Value == "" || script.Style == yaml.LiteralStyle {
		return nil
	}

	// With ">", the author has asked for one line.
	isFolded := script.Style == yaml.FoldedStyle
	lines := source[script.Line:]
	if !isFolded {
		first := string([]rune(source[script.Line-1])[script.Column-1:])
		lines = append([]string{strings.TrimLeft(first, `'"`)}, lines...)
	}

	rest := script.Value
	for _, line := range lines {
		line = strings.TrimSpace(line)
		after, ok := strings.CutPrefix(rest, line)
		if !ok || after == "" {
			break
		}
		rest = strings.TrimSpace(after)
		isContinued := isFolded || continuedPattern.MatchString(line+"\n"+rest[:min(len(rest), 1)])
		if after[0] == ' ' && (!isContinued || needsLineEndPattern.MatchString(line)) {
			return errors.New(`YAML joins the lines of the script: write "|" after the key, or use one line`)
		}
	}
	return nil
}
