package ignconf

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/internal/yamlfile"
)

// maxDepth limits the nesting of lists and maps.
const maxDepth = 64

func (c *Compiler) sizeLimitError(n int) error {
	return fmt.Errorf("it has %d bytes, more than the limit of %d (in Go, Config.MaxBytes)", n, c.cfg.MaxBytes)
}

func (c *Compiler) depthLimitError() error {
	return fmt.Errorf("it is nested deeper than %d levels", maxDepth)
}

func (c *Compiler) tooManyValuesError() error {
	return fmt.Errorf("it has more than %d keys and values (in Go, see Config.MaxNodes)", c.cfg.MaxNodes)
}

// checkJSONLimits refuses JSON that is nested too deeply for recursive parsers, or has too many
// parts. It does not check the syntax.
func (c *Compiler) checkJSONLimits(data []byte) error {
	var depth, nodes int
	inString := false
	for i := 0; i < len(data); i++ {
		switch b := data[i]; {
		case inString && b == '\\':
			i++
		case b == '"':
			inString = !inString
		case inString:
		case b == '{' || b == '[':
			depth++
			if depth > maxDepth {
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
// expanded, and a second document or a leading "!", which Butane would drop.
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

	sizer := yamlSizer{compiler: c, known: map[*yaml.Node]*yamlSize{}}
	if _, err := sizer.measureNode(&document, 0); err != nil {
		return err
	}
	return yamlfile.CheckTags(data, &document, "!!binary", "!!str")
}

// yamlSizer computes the size and depth of a document, with aliases expanded. Each anchored node is
// measured once.
type yamlSizer struct {
	compiler *Compiler
	known    map[*yaml.Node]*yamlSize // sizes of anchored nodes; nil while a node is being measured
}

// yamlSize is the size and depth of a node, with its aliases expanded.
type yamlSize struct{ nodes, depth int }

// measureNode returns the size of n, which is nested at the given level of the document.
func (s *yamlSizer) measureNode(n *yaml.Node, level int) (yamlSize, error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if known, ok := s.known[n]; ok {
		if known == nil {
			return yamlSize{}, fmt.Errorf("line %d: an alias refers to a node that contains it", n.Line)
		}
		return *known, s.checkLimits(*known, level)
	}

	if n.Anchor != "" {
		s.known[n] = nil
	}
	total := yamlSize{nodes: 1}
	for _, child := range n.Content {
		if err := s.checkLimits(total, level+1); err != nil {
			return yamlSize{}, err
		}
		size, err := s.measureNode(child, level+1)
		if err != nil {
			return yamlSize{}, err
		}
		total.nodes += size.nodes
		total.depth = max(total.depth, size.depth+1)
	}

	if n.Anchor != "" {
		s.known[n] = &total
	}
	return total, s.checkLimits(total, level)
}

func (s *yamlSizer) checkLimits(size yamlSize, level int) error {
	switch c := s.compiler; {
	case size.nodes > c.cfg.MaxNodes:
		return c.tooManyValuesError()
	case level+size.depth > maxDepth:
		return c.depthLimitError()
	}
	return nil
}
