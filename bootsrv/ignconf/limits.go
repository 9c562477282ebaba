package ignconf

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"
)

// maxDepth limits the nesting of lists and maps.
const maxDepth = 64

func (c *Compiler) sizeLimitError(n int) error {
	return fmt.Errorf("it has %d bytes, more than the %d of Config.MaxBytes", n, c.cfg.MaxBytes)
}

func (c *Compiler) depthLimitError() error {
	return fmt.Errorf("it is nested deeper than %d levels", maxDepth)
}

func (c *Compiler) tooManyValuesError() error {
	return fmt.Errorf("it has more than the %d keys and values of Config.MaxNodes", c.cfg.MaxNodes)
}

// checkJSONLimits refuses JSON that is nested too deeply for recursive parsers, or has too many
// parts. checkJSONLimits does not check the syntax.
func (c *Compiler) checkJSONLimits(data []byte) error {
	depth, nodes, text := 0, 0, false
	for i := 0; i < len(data); i++ {
		switch b := data[i]; {
		case text && b == '\\':
			i++
		case b == '"':
			text = !text
		case text:
		case b == '{' || b == '[':
			if depth++; depth > maxDepth {
				return c.depthLimitError()
			}
			nodes++
		case b == '}' || b == ']':
			depth--
		case b == ',' || b == ':':
			nodes++
		}
		if nodes > c.cfg.MaxNodes {
			return c.tooManyValuesError()
		}
	}
	return nil
}

// checkYAMLLimits refuses YAML that is nested too deeply or grows too large when its aliases are
// expanded, and a second document, which Butane would leave unread.
func (c *Compiler) checkYAMLLimits(data []byte) error {
	dec := yaml.NewDecoder(bytes.NewReader(data))
	var document yaml.Node
	switch err := dec.Decode(&document); {
	case err == io.EOF:
		return errors.New("it is empty")
	case err != nil:
		return errors.New(sanitizeMessage(err.Error()))
	}
	if err := dec.Decode(new(yaml.Node)); err != io.EOF {
		return errors.New("it has more than one YAML document, or text after the first")
	}
	m := yamlSizer{cfg: c, known: map[*yaml.Node]*yamlSize{}}
	_, err := m.measureNode(&document, 0)
	return err
}

// yamlSizer computes the size and depth of a document, with aliases expanded. Each anchored node is
// measured once.
type yamlSizer struct {
	cfg   *Compiler
	known map[*yaml.Node]*yamlSize // of anchored nodes; nil while a node is being measured
}

// yamlSize is the size and depth of a node, with its aliases expanded.
type yamlSize struct{ nodes, depth int }

// measureNode returns the extent of n. at is the depth of n in the document.
func (s *yamlSizer) measureNode(n *yaml.Node, at int) (yamlSize, error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if known, ok := s.known[n]; ok && known == nil {
		return yamlSize{}, fmt.Errorf("line %d: an alias refers to a node that contains it", n.Line)
	} else if ok {
		return *known, s.checkLimits(*known, at)
	}
	if n.Anchor != "" {
		s.known[n] = nil
	}
	total := yamlSize{nodes: 1}
	for _, child := range n.Content {
		if err := s.checkLimits(total, at+1); err != nil {
			return yamlSize{}, err
		}
		e, err := s.measureNode(child, at+1)
		if err != nil {
			return yamlSize{}, err
		}
		total.nodes, total.depth = total.nodes+e.nodes, max(total.depth, e.depth+1)
	}
	if n.Anchor != "" {
		s.known[n] = &total
	}
	return total, s.checkLimits(total, at)
}

func (s *yamlSizer) checkLimits(e yamlSize, at int) error {
	switch c := s.cfg; {
	case e.nodes > c.cfg.MaxNodes:
		return c.tooManyValuesError()
	case at+e.depth > maxDepth:
		return c.depthLimitError()
	}
	return nil
}
