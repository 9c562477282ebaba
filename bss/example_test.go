package bss_test

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
)

// Change a node's cloud-init meta-data. Update returns once it has read the change back.
func ExampleUpdate() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1})
	svc := cluster.BSS() // or bss.New
	xname := cluster.Machine("ncn-w001").XName()

	err := bss.Update(ctx, svc, xname, func(e *bss.Entry) error {
		return bss.SetMetaData(e, "ntp.servers", []string{"ncn-m001"})
	})
	fmt.Println(err)

	e, _ := svc.Get(ctx, xname)
	servers, _ := bss.GetMetaData(e, "ntp.servers")
	fmt.Println(servers)
	// Output:
	// <nil>
	// [ncn-m001]
}

func ExampleDisarmDiskWipe() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1})
	svc := cluster.BSS() // or bss.New
	xname := cluster.Machine("ncn-w001").XName()

	_ = bss.ArmDiskWipe(ctx, svc, xname) // its next boot would erase its disks
	e, _ := svc.Get(ctx, xname)
	fmt.Println("armed:", bss.IsDiskWipeArmed(e))

	_ = bss.DisarmDiskWipe(ctx, svc, xname)
	e, _ = svc.Get(ctx, xname)
	fmt.Println("armed:", bss.IsDiskWipeArmed(e))
	// Output:
	// armed: true
	// armed: false
}

// Select the image from which a node boots next.
func ExampleSetImage() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1})
	svc := cluster.BSS() // or bss.New
	xname := cluster.Machine("ncn-w001").XName()

	img := bss.Image{Path: "ncn-images/k8s", Version: "0.1.110"}
	err := bss.Update(ctx, svc, xname, func(e *bss.Entry) error {
		return bss.SetImage(e, lifecycle.Worker, img)
	})

	e, _ := svc.Get(ctx, xname)
	server, _ := bss.ParseParams(e.Params).Get("metal.server")
	fmt.Println(err, e.Kernel, server)
	// Output: <nil> s3://ncn-images/k8s/0.1.110/kernel http://rgw-vip.nmn/ncn-images/k8s/0.1.110
}

// Edit a kernel command line. The other parameters keep their order.
func ExampleParams() {
	p := bss.ParseParams("ip=mgmt0:auto6 ip=mgmt1:auto6 metal.no-wipe=0 root=live:LABEL=SQFSRAID quiet")
	_ = p.Set("metal.no-wipe", "1")
	p.Remove("quiet")
	fmt.Println(p)
	// Output: ip=mgmt0:auto6 ip=mgmt1:auto6 metal.no-wipe=1 root=live:LABEL=SQFSRAID
}

func ExampleNew() {
	svc := bss.New(bss.Config{}) // no I/O, no error yet
	_, err := svc.Get(context.Background(), bss.Global)
	fmt.Println(lifecycle.KindOf(err))
	// Output: invalid
}
