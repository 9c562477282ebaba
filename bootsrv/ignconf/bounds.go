package ignconf

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"gopkg.in/yaml.v3"
)

func (c *Compiler) tooLarge(n int) error {
	return fmt.Errorf("it has %d bytes, more than the %d of Config.Bytes", n, c.cfg.Bytes)
}

func (c *Compiler) tooDeep() error {
	return fmt.Errorf("it is nested deeper than the %d of Config.Depth", c.cfg.Depth)
}

func (c *Compiler) tooMany() error {
	return fmt.Errorf("it has more than the %d keys and values of Config.Nodes", c.cfg.Nodes)
}

// boundedJSON refuses JSON that is nested too deeply for recursive parsers, or has too many parts. boundedJSON does not check
// the syntax.
func (c *Compiler) boundedJSON(data []byte) error {
	depth, nodes, text := 0, 0, false
	for i := 0; i < len(data); i++ {
		switch b := data[i]; {
		case text && b == '\\':
			i++
		case b == '"':
			text = !text
		case text:
		case b == '{' || b == '[':
			if depth++; depth > c.cfg.Depth {
				return c.tooDeep()
			}
			nodes++
		case b == '}' || b == ']':
			depth--
		case b == ',' || b == ':':
			nodes++
		}
		if nodes > c.cfg.Nodes {
			return c.tooMany()
		}
	}
	return nil
}

// boundedYAML refuses YAML that is nested too deeply or grows too large when its aliases are expanded, and a second document,
// which Butane would leave unread.
func (c *Compiler) boundedYAML(data []byte) error {
	dec := yaml.NewDecoder(bytes.NewReader(data))
	var document yaml.Node
	switch err := dec.Decode(&document); {
	case err == io.EOF:
		return errors.New("it is empty")
	case err != nil:
		return errors.New(oneLine(err.Error()))
	}
	if err := dec.Decode(new(yaml.Node)); err != io.EOF {
		return errors.New("it holds more than one YAML document, or something behind the first")
	}
	m := measure{cfg: c, known: map[*yaml.Node]*extent{}}
	_, err := m.of(&document, 0)
	return err
}

// measure computes the size and depth of a document, with aliases expanded. Each anchored node is measured once.
type measure struct {
	cfg   *Compiler
	known map[*yaml.Node]*extent // of anchored nodes; nil while a node is being measured
}

// extent is the size and depth of a node, with its aliases expanded.
type extent struct{ nodes, depth int }

// of returns the extent of n. at is the depth of n in the document.
func (m *measure) of(n *yaml.Node, at int) (extent, error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if known, ok := m.known[n]; ok && known == nil {
		return extent{}, fmt.Errorf("line %d: an alias stands for what contains it", n.Line)
	} else if ok {
		return *known, m.bound(*known, at)
	}
	if n.Anchor != "" {
		m.known[n] = nil
	}
	total := extent{nodes: 1}
	for _, child := range n.Content {
		if err := m.bound(total, at+1); err != nil {
			return extent{}, err
		}
		e, err := m.of(child, at+1)
		if err != nil {
			return extent{}, err
		}
		total.nodes, total.depth = total.nodes+e.nodes, max(total.depth, e.depth+1)
	}
	if n.Anchor != "" {
		m.known[n] = &total
	}
	return total, m.bound(total, at)
}

func (m *measure) bound(e extent, at int) error {
	switch c := m.cfg; {
	case e.nodes > c.cfg.Nodes:
		return c.tooMany()
	case at+e.depth > c.cfg.Depth:
		return c.tooDeep()
	}
	return nil
}
