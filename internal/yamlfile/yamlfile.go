// Package yamlfile parses the YAML files that users write. It refuses the syntax with which a
// parser would silently drop a part of the file.
package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"sort"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/internal/textfile"
)

// Parse returns the file's document, which has no content if the file has none. Invalid syntax, a
// tag, a second document with content, and excessive nesting or aliases are errors. An error gives
// the line, and quotes no value.
func Parse(data []byte) (*yaml.Node, error) {
	documents, err := parseDocuments(bytes.NewReader(data))
	if err != nil {
		return nil, ExplainSyntaxError(data, err)
	}
	if len(documents) == 0 {
		return new(yaml.Node), nil
	}

	for _, document := range documents[1:] {
		if root := document.Content[0]; root.Kind != yaml.ScalarNode || root.Value != "" {
			return nil, fmt.Errorf(`line %d: "---" starts a second YAML document: remove this line`, document.Line)
		}
	}
	if _, err := measureExpanded(documents[0], 0, 0); err != nil {
		return nil, err
	}
	return documents[0], CheckTags(data, documents[0])
}

func parseDocuments(r io.Reader) (documents []*yaml.Node, err error) {
	for decoder := yaml.NewDecoder(r); ; {
		document := new(yaml.Node)
		if err := decoder.Decode(document); errors.Is(err, io.EOF) {
			return documents, nil
		} else if err != nil {
			return nil, err
		}
		documents = append(documents, document)
	}
}

// lineBreaks are the characters at which the parser begins a new line.
const lineBreaks = "\r\n\u0085\u2028\u2029"

// tagPattern matches the start of a node with a tag, which may follow an anchor and comments.
var tagPattern = regexp.MustCompile(`^(?:&[\w-]+(?:\s|#.*\n)*)?!`)

// CheckTags returns an error if the document, which was parsed from data, has a tag that is not
// allowed. YAML reads "! command" as "command" with the tag "!". The parser keeps no trace of that
// tag, so CheckTags looks at the source of each node.
func CheckTags(data []byte, document *yaml.Node, allowed ...string) error {
	text := string(textfile.Decode(data))
	if !strings.Contains(text, "!") {
		return nil
	}

	type position struct{ line, column int }
	starts := map[position]*yaml.Node{}
	for nodes := slices.Clone(document.Content); len(nodes) > 0; nodes = append(nodes[1:], nodes[0].Content...) {
		starts[position{nodes[0].Line, nodes[0].Column}] = nodes[0]
	}

	at := position{1, 1}
	for offset, r := range text {
		if n := starts[at]; n != nil && tagPattern.MatchString(text[offset:]) {
			if n.Style&yaml.TaggedStyle == 0 || !slices.Contains(allowed, n.Tag) {
				return fmt.Errorf(`line %d: YAML reads a leading "!" as a tag and drops it: put the value in quotes`,
					n.Line)
			}
		}
		at.column++
		if strings.ContainsRune(lineBreaks, r) && !strings.HasPrefix(text[offset:], "\r\n") {
			at = position{at.line + 1, 1}
		}
	}
	return nil
}

var syntaxErrorPattern = regexp.MustCompile(`^yaml: line \d+: (.*)$`)

// ExplainSyntaxError rewords an error of a YAML parser. Only the errors with a line are fixed
// texts. The others may quote a value, and are left out.
func ExplainSyntaxError(data []byte, err error) error {
	if strings.Contains(err.Error(), "exceeded max depth") { // the parser's errors have no types
		return errTooDeep
	}
	if m := syntaxErrorPattern.FindStringSubmatch(err.Error()); m != nil {
		return fmt.Errorf("line %d: invalid YAML (%s): check the indentation, quotes and brackets near this line",
			findInvalidLine(textfile.Decode(data)), m[1])
	}
	return errors.New(`invalid YAML: check the first line, aliases and merged keys, save the file as UTF-8, ` +
		`and quote values that begin with "*", "!" or "@"`)
}

// findInvalidLine returns the line after the longest prefix that is valid YAML. The parser reports
// the start of the enclosing block instead, which for a wrong indent is often line 1.
func findInvalidLine(text []byte) int {
	// Every prefix that has all the bytes that the parser needed is invalid, so start there.
	rest := bytes.NewReader(text)
	_, _ = parseDocuments(byteReader{rest})
	lines := slices.Collect(bytes.Lines(text[:len(text)-rest.Len()]))
	parsePrefix := func(length int) error {
		_, err := parseDocuments(bytes.NewReader(bytes.Join(lines[:length], nil)))
		return err
	}

	// The parser looks only a little ahead, unless a quote or bracket is open or comments follow.
	// Then many prefixes have the same error, and bisection finds the first.
	const singleSteps, maxSteps = 2, 6
	line := len(lines)
	for step := 0; step < maxSteps && line > 1; step++ {
		err := parsePrefix(line - 1)
		if err == nil {
			break
		}
		line--
		if step >= singleSteps {
			line = sort.Search(line, func(n int) bool { return fmt.Sprint(parsePrefix(n)) == err.Error() })
		}
	}
	return line
}

// byteReader keeps the parser from reading more than it needs.
type byteReader struct{ io.Reader }

func (r byteReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), 1)]) }
