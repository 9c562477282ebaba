package bootsrv_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func ExampleNewIndex() {
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "leaf-1", Addrs: []netip.Addr{netip.MustParseAddr("10.1.0.8")}, MACs: []string{"3C-EC-EF-00-00-01"}},
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	n, err := nodes.Find(context.Background(), bootsrv.ByMAC, "3cec.ef00.0001")
	fmt.Println(n.Name, err)
	_, err = nodes.Find(context.Background(), bootsrv.ByAddr, "10.1.0.9")
	fmt.Println(errors.Is(err, lifecycle.NotFound))
	// Output:
	// leaf-1 <nil>
	// true
}

func ExampleInherit() {
	nodes, err := bootsrv.Inherit(
		[]bootsrv.Node{{Name: "leaf-1", Groups: []string{"leaves"}, Attributes: map[string]string{"rack": "4"}}},
		[]bootsrv.Group{
			{Name: "switches", Attributes: map[string]string{"ntp": "10.1.0.1", "_boot_config": "ztp:switch.sh"}},
			{Name: "leaves", Groups: []string{"switches"}, Attributes: map[string]string{"_boot_config": "ztp:leaf.sh"}},
		})
	fmt.Println(nodes[0].Attributes, err)
	// Output: map[_boot_config:ztp:leaf.sh ntp:10.1.0.1 rack:4] <nil>
}
