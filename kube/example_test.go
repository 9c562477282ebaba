package kube_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// Drain returns when the pods are gone, and leaves the node cordoned.
func ExampleDrain() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
	})

	if err := kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(20*time.Minute)); err != nil {
		log.Fatal(err)
	}
	node, _ := api.Node(ctx, "ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output: cordoned: true
}

// A drain reports the pods that block it, both while it waits and when it is canceled or times out.
func ExampleStuckError() {
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
	})
	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "shop", Name: "db"}, Selector: &kube.Selector{}, MinAvailable: "1",
	})

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	giveUpIfOnlyBlockersAreLeft := func(p kube.Progress) {
		if p.Evicting == 0 && p.Gone+len(p.Blockers) == p.Total {
			cancel()
		}
	}
	err := kube.Drain(ctx, api, "ncn-w001", kube.WithProgress(giveUpIfOnlyBlockersAreLeft),
		kube.WithPollInterval(10*time.Millisecond))

	if stuck, ok := errors.AsType[*kube.StuckError](err); ok {
		for _, b := range stuck.Blockers {
			fmt.Printf("%s (%s) is blocked:\n%s\n", b.Pod, b.Owner, b.Budgets[0])
		}
	}
	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output:
	// shop/db-0 (StatefulSet/db) is blocked:
	// PodDisruptionBudget shop/db allows no disruptions: it requires 1 of 1 pods to be healthy
	// cordoned: false
}

// By default, a drain refuses to delete the data of an emptyDir volume.
func ExampleWithPolicy() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
		EmptyDirs: []string{"cache"},
	})

	fmt.Println(errors.Is(kube.Drain(ctx, api, "ncn-w001"), lifecycle.Precondition))
	fmt.Println(kube.Drain(ctx, api, "ncn-w001", kube.WithPolicy(kube.Policy{EmptyDir: true})))
	// Output:
	// true
	// <nil>
}

// PredictDrain finds the pods that would block a drain, and changes nothing.
func ExamplePredictDrain() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
	})
	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta: kube.Meta{Namespace: "shop", Name: "db"}, Selector: &kube.Selector{}, MinAvailable: "1",
	})

	prediction, err := kube.PredictDrain(ctx, api, "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	for _, blocked := range prediction.BlockedPods() {
		fmt.Println(blocked.Pod)
	}
	// Output: shop/db-0
}

func ExampleCordon() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New

	if err := kube.Cordon(ctx, api, "ncn-w001", kube.WithOwner("night shift")); err != nil {
		log.Fatal(err)
	}
	node, _ := api.Node(ctx, "ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output: cordoned: true
}

// A cordon can be undone only by its owner.
func ExampleUncordon() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	if err := kube.Cordon(ctx, api, "ncn-w001", kube.WithOwner("night shift")); err != nil {
		log.Fatal(err)
	}

	for _, owner := range []string{"day shift", "night shift"} {
		_ = kube.Uncordon(ctx, api, "ncn-w001", kube.WithOwner(owner))
		node, _ := api.Node(ctx, "ncn-w001")
		fmt.Println("cordoned:", node.Unschedulable)
	}
	// Output:
	// cordoned: true
	// cordoned: false
}

// After a node is removed and rebuilt, its labels, annotations and taints are restored.
func ExampleAwaitAndRestoreNode() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().ChangeNode("ncn-w001", func(n *kube.Node) { n.Labels["rack"] = "x3000" })

	snapshot, err := kube.SnapshotNode(ctx, api, "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	if err := kube.Drain(ctx, api, "ncn-w001"); err != nil {
		log.Fatal(err)
	}
	if err := kube.RemoveNode(ctx, api, snapshot); err != nil {
		log.Fatal(err)
	}

	cluster.Machine("ncn-w001").Reboot() // simulates the rebuild: the kubelet registers again
	if err := kube.AwaitAndRestoreNode(ctx, api, snapshot, kube.WithPollInterval(10*time.Millisecond)); err != nil {
		log.Fatal(err)
	}

	node, _ := api.Node(ctx, "ncn-w001")
	fmt.Println(node.Labels["rack"])
	// Output: x3000
}

// A Node with StatefulSet pods is removed only if its machine is confirmed to be off.
func ExampleRemoveNode() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, PowerDelay: time.Millisecond})
	api := cluster.Kube() // or kubeclient.New
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
	})
	snapshot, err := kube.SnapshotNode(ctx, api, "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(errors.Is(kube.RemoveNode(ctx, api, snapshot), lifecycle.Precondition))

	bmc := power.BMC{Host: cluster.Machine("ncn-w001").BMC()}
	err = power.TurnOff(ctx, cluster.Power(), bmc,
		power.WithSettleTime(time.Millisecond), power.WithPollInterval(time.Millisecond, time.Second))
	if err != nil {
		log.Fatal(err)
	}
	isOff := func(ctx context.Context) (bool, error) {
		state, err := cluster.Power().State(ctx, bmc)
		return state == power.Off, err
	}
	fmt.Println(kube.RemoveNode(ctx, api, snapshot, kube.WithPowerOffCheck(isOff)))
	// Output:
	// true
	// <nil>
}

func ExampleWaitReady() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	api := cluster.Kube() // or kubeclient.New
	fmt.Println(kube.WaitReady(ctx, api, "ncn-w001", kube.WithTimeout(10*time.Minute)))
	// Output: <nil>
}

func ExampleNewSecretCredentials() {
	cluster := fakes.New(fakes.Layout{Masters: 1})
	_ = cluster.Kubernetes().SetObject(kube.Object{JSON: []byte(`{
		"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "default", "name": "login"},
		"data": {"user": "YWRtaW4=", "password": "czNjcjN0"}}`)})

	creds := kube.NewSecretCredentials(cluster.Kube(), map[string]kube.SecretRef{
		"gateway": {Namespace: "default", Name: "login", Username: "user", Password: "password"},
	})
	cred, err := creds.Credential(context.Background(), "gateway")
	fmt.Println(cred.Username, cred.Password, err)
	// Output: admin [redacted] <nil>
}
