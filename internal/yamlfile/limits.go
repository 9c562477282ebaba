package yamlfile

import (
	"fmt"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/internal/textfile"
)

const maxDepth = 100

var errTooDeep = fmt.Errorf("values are nested more than %d levels deep: check the brackets and aliases", maxDepth)

// measureExpanded returns size plus the size of node with its aliases expanded. It stops with an
// error at the limit of a file, because a few aliases can stand for gigabytes.
func measureExpanded(node *yaml.Node, depth, size int) (_ int, err error) {
	const minValueSize = 8 // decoding an empty value takes time too
	size += max(len(node.Value), minValueSize)
	switch {
	case depth > maxDepth:
		return size, fmt.Errorf("line %d: %w", node.Line, errTooDeep)
	case size > textfile.MaxSize:
		return size, fmt.Errorf("the values exceed %d MiB once aliases are expanded: remove aliases or values",
			textfile.MaxSize>>20)
	case node.Alias != nil:
		return measureExpanded(node.Alias, depth+1, size)
	}

	for _, child := range node.Content {
		if size, err = measureExpanded(child, depth+1, size); err != nil {
			return size, err
		}
	}
	return size, nil
}
