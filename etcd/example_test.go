package etcd_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
)

// One of three members may leave. A second one is refused.
func ExampleRemoveMemberSafely() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Masters: 3}).Etcd() // or etcdv3.New
	members, err := cluster.Members(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("members that may fail:", etcd.FaultTolerance(members))

	if err := etcd.RemoveMemberSafely(ctx, cluster, members[2]); err != nil {
		log.Fatal(err)
	}
	members, _ = cluster.Members(ctx)
	fmt.Println("members that may fail:", etcd.FaultTolerance(members))
	fmt.Println("another may leave:", etcd.CheckCanLeave(members, members[1]) == nil)
	// Output:
	// members that may fail: 1
	// members that may fail: 0
	// another may leave: false
}
