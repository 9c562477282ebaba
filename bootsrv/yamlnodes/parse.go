package yamlnodes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/yamlfile"
)

// document is one file.
type document struct {
	Groups []group `yaml:"groups"`
	Nodes  []node  `yaml:"nodes"`
}

type group struct {
	Name       string     `yaml:"name"`
	Groups     []string   `yaml:"groups"`
	Attributes attributes `yaml:"attributes"`
}

type node struct {
	Name       string     `yaml:"name"`
	UID        string     `yaml:"uid"`
	Addresses  []string   `yaml:"addresses"`
	MACs       []string   `yaml:"macs"`
	UUID       string     `yaml:"uuid"`
	Serial     string     `yaml:"serial"`
	Arch       string     `yaml:"arch"`
	Groups     []string   `yaml:"groups"`
	Attributes attributes `yaml:"attributes"`
}

// attributes has nil for a missing value, and a pointer to "" for an empty one.
type attributes map[string]*string

func (a attributes) toStringMap() (map[string]string, error) {
	if a == nil {
		return nil, nil
	}

	values := make(map[string]string, len(a))
	for name, value := range a {
		if value == nil {
			return nil, fmt.Errorf("attribute %.80q has no value: write \"\" for an empty one", name)
		}
		values[name] = *value
	}
	return values, nil
}

// parseNodesAndGroups parses one file.
func parseNodesAndGroups(data []byte) ([]bootsrv.Node, []bootsrv.Group, error) {
	doc, err := decodeDocument(data)
	if err != nil {
		return nil, nil, err
	}

	groups := make([]bootsrv.Group, len(doc.Groups))
	for i, g := range doc.Groups {
		attrs, err := g.Attributes.toStringMap()
		if err != nil {
			return nil, nil, fmt.Errorf("group %.80q: %w", g.Name, err)
		}
		groups[i] = bootsrv.Group{Name: g.Name, Groups: g.Groups, Attributes: attrs}
	}

	nodes := make([]bootsrv.Node, len(doc.Nodes))
	for i, n := range doc.Nodes {
		attrs, err := n.Attributes.toStringMap()
		if err != nil {
			return nil, nil, fmt.Errorf("node %.80q: %w", n.Name, err)
		}

		addrs := make([]netip.Addr, len(n.Addresses))
		for j, text := range n.Addresses {
			addrs[j], err = netip.ParseAddr(text)
			if err != nil {
				return nil, nil, fmt.Errorf(
					"node %.80q: %.80q is not an IP address: use a form such as 10.1.0.7 or fd00::7", n.Name, text)
			}
		}

		nodes[i] = bootsrv.Node{
			Name: n.Name, UID: n.UID, Addrs: addrs, MACs: n.MACs, UUID: n.UUID, Serial: n.Serial, Arch: n.Arch,
			Groups: n.Groups, Attributes: attrs,
		}
	}
	return nodes, groups, nil
}

// decodeDocument checks the syntax tree of the document before decoding values. Otherwise, aliases
// could expand a few bytes to gigabytes, and the search for duplicate fields could take very long,
// because its time is quadratic.
func decodeDocument(data []byte) (*document, error) {
	dec := yaml.NewDecoder(bytes.NewReader(data))
	var tree yaml.Node
	switch err := dec.Decode(&tree); {
	case errors.Is(err, io.EOF):
		return &document{}, nil // nothing but comments
	case err != nil:
		return nil, err
	}

	if err := checkYAMLSubset(&tree, 0); err != nil {
		return nil, err
	}
	if err := yamlfile.CheckTags(data, &tree); err != nil {
		return nil, err
	}
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("more than one document: merge the documents, or use several files")
	}

	strict := yaml.NewDecoder(bytes.NewReader(data))
	strict.KnownFields(true)
	doc := &document{}
	if err := strict.Decode(doc); err != nil {
		return nil, redactYAMLError(err)
	}
	return doc, nil
}

var (
	quoted = regexp.MustCompile("(?s)`.*`")
	inType = regexp.MustCompile(` in type yamlnodes\.(\w+)`)
)

// redactYAMLError removes the values from an error of the YAML package, because an attribute may be
// a secret.
func redactYAMLError(err error) error {
	var typeErr *yaml.TypeError
	if !errors.As(err, &typeErr) {
		return err
	}

	var lines []string
	for _, line := range typeErr.Errors[:min(len(typeErr.Errors), 5)] {
		line = quoted.ReplaceAllString(line, "a value")
		lines = append(lines, inType.ReplaceAllString(line, " in a $1"))
	}
	return errors.New(strings.Join(lines, "; "))
}

// Limits of a document. The deepest nodes are the values of attributes: document, root, nodes,
// node, attributes, value.
const (
	maxDepth  = 6
	maxFields = 1_000
	maxItems  = 100_000
)

// checkYAMLSubset returns an error for YAML features that a list of nodes does not need, and for
// documents above the limits.
func checkYAMLSubset(n *yaml.Node, depth int) error {
	refuse := func(what string) error { return fmt.Errorf("line %d: %s", n.Line, what) }
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		return refuse("anchors and aliases are not supported: use a group for shared attributes")
	case n.Style&yaml.TaggedStyle != 0 || n.Tag == "!!merge":
		return refuse("tags and merge keys are not supported: write the values out, and quote a leading !")
	case depth > maxDepth:
		return refuse("nested too deep: compare it with the documentation")
	case n.Kind == yaml.MappingNode && len(n.Content) > 2*maxFields:
		return refuse(fmt.Sprintf("more than %d fields: remove some", maxFields))
	case n.Kind == yaml.SequenceNode && len(n.Content) > maxItems:
		return refuse(fmt.Sprintf("more than %d items: split the file", maxItems))
	}

	for _, child := range n.Content {
		if err := checkYAMLSubset(child, depth+1); err != nil {
			return err
		}
	}
	return nil
}
