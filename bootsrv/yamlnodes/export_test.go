package yamlnodes

import "github.com/ncnkit/lifecycle/bootsrv"

// ParseFile parses one file.
func ParseFile(data []byte) ([]bootsrv.Node, []bootsrv.Group, error) {
	return parseNodesAndGroups(data)
}
