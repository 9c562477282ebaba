package yamlnodes

import "github.com/ncnkit/lifecycle/bootsrv"

// Parse reads one file.
func Parse(data []byte) ([]bootsrv.Node, []bootsrv.Group, error) { return parseFile(data) }
