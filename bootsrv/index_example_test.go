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

func ExampleFromInventory() {
	var site lifecycle.Inventory // SLS, or a site file
	nodes := bootsrv.FromInventory(site, func(n lifecycle.Node) (bootsrv.Node, bool) {
		return bootsrv.Node{UID: n.XName, Groups: []string{string(n.Role)}}, n.Role == lifecycle.Worker
	})
	nodes.Groups = []bootsrv.Group{{Name: "worker", Attributes: map[string]string{"_ignition": "worker.butane"}}}

	srv := bootsrv.Config{Nodes: nodes} // and go nodes.Run(ctx, time.Minute)
	_, err := srv.Nodes.Find(context.Background(), bootsrv.ByUID, "x3000c0s7b0n0")
	fmt.Println(err)
	// Output: the nodes are not known yet: ask again
}
