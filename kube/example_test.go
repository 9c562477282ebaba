package kube_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// newExampleCluster is an API server with a worker and a few pods.
func newExampleCluster() *stubAPI {
	c := newStubAPI("ncn-w001", "ncn-w002").addPods(
		newTestPod("shop/db-0", "StatefulSet/db"), newTestPod("shop/web-1", "ReplicaSet/web"),
		newTestPod("kube-system/agent", "DaemonSet/agent"),
	)
	c.ends = time.Millisecond
	return c
}

func ExampleDrain() {
	api := newExampleCluster() // kubeclient.New(…) of the real thing
	err := kube.Drain(context.Background(), api, "ncn-w001",
		kube.WithTimeout(20*time.Minute),
		kube.WithProgress(func(p kube.Progress) { _ = p.String() }))
	fmt.Println(err, api.remainingPodNames())
	// Output: <nil> [kube-system/agent]
}

// A drain names its blockers while it waits, and when it is canceled or runs out of time.
func ExampleStuckError() {
	api := newExampleCluster()
	api.budgets = []kube.Budget{newTestBudget("db", "db", 0, 1, 1, 1)}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	giveUpIfOnlyBlockersAreLeft := func(p kube.Progress) {
		if p.Evicting == 0 && p.Gone+len(p.Blockers) == p.Total {
			cancel()
		}
	}
	err := kube.Drain(ctx, api, "ncn-w001", kube.WithProgress(giveUpIfOnlyBlockersAreLeft),
		kube.WithPollInterval(10*time.Millisecond))
	stuck := (*kube.StuckError)(nil)
	if errors.As(err, &stuck) {
		for _, b := range stuck.Blockers {
			fmt.Println(b.Pod, "of", b.Owner, "waits for", b.Budgets[0])
		}
	}
	fmt.Println("cordoned:", api.getNode("ncn-w001").Unschedulable)
	// Output:
	// shop/db-0 of StatefulSet/db waits for budget db allows no disruption as it stands: it needs 1 healthy of 1 pods
	// cordoned: false
}

func ExampleWithPolicy() {
	api := newExampleCluster()
	api.addPods(newTestPod("ci/job-7", "", addEmptyDirs))
	err := kube.Drain(context.Background(), api, "ncn-w001", kube.WithPolicy(kube.Policy{
		EmptyDir:   true,
		Namespaces: map[string]kube.Rule{"ci": {Unmanaged: true}},
	}))
	fmt.Println(err, api.remainingPodNames())
	// Output: <nil> [kube-system/agent]
}

func ExamplePredictDrain() {
	api := newExampleCluster()
	api.budgets = []kube.Budget{newTestBudget("db", "db", 0, 1, 1, 1)}
	p, err := kube.PredictDrain(context.Background(), api, "ncn-w001")
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, f := range p.Pods {
		fmt.Println(f.Pod, f.Action, f.Blocked)
	}
	// Output:
	// kube-system/agent skip false
	// shop/db-0 evict true
	// shop/web-1 evict false
}

func ExampleCordon() {
	api := newExampleCluster()
	err := kube.Cordon(context.Background(), api, "ncn-w001", kube.WithOwner("night shift"))
	fmt.Println(err, api.getNode("ncn-w001").Annotations["lifecycle.ncnkit.io/cordoned-by"])
	// Output: <nil> night shift 0
}

func ExampleUncordon() {
	ctx, api := context.Background(), newExampleCluster()
	_ = kube.Cordon(ctx, api, "ncn-w001", kube.WithOwner("night shift"))
	_ = kube.Uncordon(ctx, api, "ncn-w001", kube.WithOwner("day shift")) // not theirs
	fmt.Println(api.getNode("ncn-w001").Unschedulable)
	_ = kube.Uncordon(ctx, api, "ncn-w001", kube.WithOwner("night shift"))
	fmt.Println(api.getNode("ncn-w001").Unschedulable)
	// Output:
	// true
	// false
}

// A node is removed, rebuilt, and gets its labels, annotations and taints back.
func ExampleAwaitAndRestoreNode() {
	ctx, api := context.Background(), newExampleCluster()
	api.nodes["ncn-w001"].Labels = map[string]string{"rack": "x3000"}

	memory, err := kube.SnapshotNode(ctx, api, "ncn-w001") // keep it: as JSON in a plan's facts, say
	if err == nil {
		err = kube.Drain(ctx, api, "ncn-w001")
	}
	if err == nil {
		err = kube.RemoveNode(ctx, api, memory)
	}
	registerNode(api, "True") // meanwhile the machine is wiped, boots, and joins
	if err == nil {
		err = kube.AwaitAndRestoreNode(ctx, api, memory)
	}
	ok, _, _ := kube.HasRejoined(ctx, api, memory)
	fmt.Println(err, ok, api.getNode("ncn-w001").Labels["rack"])
	// Output: <nil> true x3000
}

func ExampleRemoveNode() {
	ctx, api := context.Background(), newExampleCluster()
	memory, _ := kube.SnapshotNode(ctx, api, "ncn-w001")
	fmt.Println(errors.Is(kube.RemoveNode(ctx, api, memory), lifecycle.Precondition)) // db-0 runs
	off := func(context.Context) (bool, error) { return true, nil }                   // what the BMC says
	fmt.Println(kube.RemoveNode(ctx, api, memory, kube.WithPowerOffProof(off)))
	// Output:
	// true
	// <nil>
}

func ExampleWaitReady() {
	fmt.Println(kube.WaitReady(context.Background(), newExampleCluster(), "ncn-w001", kube.WithTimeout(10*time.Minute)))
	// Output: <nil>
}
