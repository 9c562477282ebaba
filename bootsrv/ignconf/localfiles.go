package ignconf

import (
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// LocalFiles returns the files and directories that a Butane config includes. It returns nil for
// any other content.
func (c *Compiler) LocalFiles(name string, data []byte) []string {
	var document yaml.Node
	if !isButane(name, data) || yaml.Unmarshal(data, &document) != nil {
		return nil
	}
	return appendLocalFiles(nil, &document)
}

// appendLocalFiles skips values of the wrong type, because Butane reports them with their line.
func appendLocalFiles(names []string, n *yaml.Node) []string {
	for i, child := range n.Content {
		key := ""
		if n.Kind == yaml.MappingNode && i%2 == 1 {
			key = n.Content[i-1].Value
		}

		var list []string
		switch key {
		case "metadata": // OpenShift's labels can have any name
		case "local", "contents_local":
			_ = (&yaml.Node{Kind: yaml.SequenceNode, Content: []*yaml.Node{child}}).Decode(&list)
		case "ssh_authorized_keys_local":
			_ = child.Decode(&list)
		default:
			names = appendLocalFiles(names, child)
		}
		names = append(names, slices.DeleteFunc(list, func(name string) bool { return name == "" })...)
	}
	return names
}

// WithFilesDir returns a Compiler that includes local files from dir, like butane --files-dir.
// Butane follows links, even out of dir.
func (c *Compiler) WithFilesDir(dir string) bootsrv.Compiler {
	return &Compiler{cfg: c.cfg, filesDir: dir}
}
