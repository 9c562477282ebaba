package fakes_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"testing"
	"testing/synctest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

// A unit test of a program that rebuilds a worker. One reply of the BMC is lost, and the rebuild
// still succeeds. At its end, the test fails for each violated invariant, and for each fault that
// no call has triggered.
func ExampleNewCluster() {
	test := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
			cluster.LoseReply(fakes.PowerSet.On("ncn-w002"))

			if err := ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-w002"), ncn.Worker); err != nil {
				t.Fatal(err)
			}
		})
	}
	_ = test // go test calls it
}

// Check names the invariant that a program has broken.
func ExampleCluster_Check() {
	cluster := fakes.New(fakes.Layout{Masters: 3})

	for _, name := range []string{"ncn-m002", "ncn-m003"} {
		_ = cluster.Power().Do(context.Background(), power.BMC{Host: cluster.Machine(name).BMC()}, power.ActionOff)
	}

	for _, violation := range cluster.Check() {
		fmt.Println(violation)
	}
	// Output: I1 broken: the master ncn-m003 is turned off, and etcd loses its quorum: ncn-m002 is out
}

// A disruption budget blocks an eviction. The error has the API server's message.
func ExampleCluster_Kube() {
	cluster := fakes.New(fakes.Layout{Workers: 2})
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
	})
	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "shop", Name: "db"}, Selector: &kube.Selector{}, MinAvailable: "1",
	})

	err := cluster.Kube().Evict(context.Background(), kube.PodRef{Namespace: "shop", Name: "db-0"}, nil)

	var blocked *kube.BlockedError
	if errors.As(err, &blocked) {
		fmt.Println(blocked)
	}
	// Output: cannot evict shop/db-0: Cannot evict pod as it would violate the pod's disruption budget. The disruption budget db needs 1 healthy pods and has 1 currently
}

// A site without SSH reboots a node through its kubelet, and cannot reach a node without one.
func ExampleCluster_ExecThroughPods() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3, Fast: true})
	site := cluster.Site()
	site.Exec = cluster.ExecThroughPods()
	site.Installer = nil

	if err := ncn.Reboot(ctx, site.Host("worker1")); err != nil {
		log.Fatal(err)
	}
	fmt.Println("boots:", cluster.Machine("worker1").BootCount())

	cluster.Kubernetes().StopKubelet("worker2")
	fmt.Println("without a kubelet:", lifecycle.KindOf(ncn.CheckLogin(ctx, site.Host("worker2"))))
	// Output:
	// boots: 2
	// without a kubelet: unavailable
}

// A test sets the configuration status of a node to pending, and the program reads it.
func ExampleCluster_CFS() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	xname := cluster.Machine("ncn-w001").XName()
	cluster.SetCFSComponent(xname, csm.Component{
		Status: csm.Configuring, Enabled: true, Desired: "management-23.11",
	})

	comp, err := cluster.CFS().Component(context.Background(), xname)
	fmt.Println(comp.Desired, comp.Status, err)
	// Output: management-23.11 pending <nil>
}

func ExampleCluster_CPS() {
	cluster := fakes.New(fakes.Layout{Workers: 2})
	cluster.SetCPSPodState("ncn-w002", "waiting")

	all, err := cluster.CPS().Projectors(context.Background())
	for _, p := range all {
		fmt.Println(p.Node, p.State)
	}
	fmt.Println(err)
	// Output:
	// ncn-w001 running
	// ncn-w002 waiting
	// <nil>
}

// A reply of the BMC is lost. The reboot still succeeds, and violates no safety rule.
func ExampleNew() {
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	cluster.LoseReply(fakes.PowerSet.On("ncn-w002"))

	if err := ncn.Reboot(context.Background(), cluster.Site().Host("ncn-w002")); err != nil {
		log.Fatal(err)
	}

	fmt.Println("unused faults:", cluster.UnfiredFaults())
	fmt.Println("violations:", cluster.Check())
	// Output:
	// unused faults: []
	// violations: []
}
