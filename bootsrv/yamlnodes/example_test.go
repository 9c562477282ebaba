package yamlnodes_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/yamlnodes"
)

func Example() {
	dir, err := os.MkdirTemp("", "nodes")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)

	file := `
groups:
  - name: leaves
    attributes: {_boot_config: "ztp:leaf.sh"}
nodes:
  - name: leaf-1
    addresses: [10.1.0.8]
    groups: [leaves]
`
	if err := os.WriteFile(filepath.Join(dir, "site.yaml"), []byte(file), 0o600); err != nil {
		fmt.Println(err)
		return
	}

	ctx := context.Background()
	nodes := yamlnodes.New(yamlnodes.Config{Dir: dir})
	if err := nodes.Load(ctx); err != nil { // and go nodes.Run(ctx, 2*time.Second)
		fmt.Println(err)
		return
	}

	n, err := nodes.Find(ctx, bootsrv.ByAddr, "10.1.0.8")
	fmt.Println(n.Name, n.Attributes, err)
	// Output: leaf-1 map[_boot_config:ztp:leaf.sh] <nil>
}
