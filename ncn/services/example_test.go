package services_test

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

func ExampleCheckPostgres() {
	site, _ := newWorkerSite()
	site.setMemberStatus(2, map[string]any{"timeline": 6})
	healthy, why, err := services.CheckPostgres(context.Background(), site)
	fmt.Println(healthy, err)
	fmt.Println(why)
	// Output:
	// false <nil>
	// services/cray-sls-postgres: cray-sls-postgres-2 is on timeline 6, and the leader on 7
}

func ExamplePullImages() {
	site, worker := newWorkerSite()
	images, err := services.NexusImages(context.Background(), site)
	if err == nil {
		err = services.PullImages(context.Background(), worker.Worker, images)
	}
	fmt.Println(err, site.pulled["ncn-w002"])
	// Output: <nil> [artifactory.example.com/sonatype/nexus3:3.38.0-1 docker.io/library/busybox]
}

func ExampleCheckEtcdPods() {
	site, _ := newWorkerSite()
	site.findPod("cray-bos-etcd-1").Phase = kube.Pending
	_, why, _ := services.CheckEtcdPods(context.Background(), site)
	fmt.Println(why)
	// Output: services/cray-bos-etcd-1 on ncn-w002 is Pending; EtcdCluster cray-bos-etcd has 2 of 3 pods running
}

func ExampleWaitForKeyPods() {
	site, _ := newWorkerSite()
	fmt.Println(services.WaitForKeyPods(context.Background(), site, "ncn-w001"))
	// Output: <nil>
}

func ExampleWaitUntilCFSIdle() {
	site, _ := newWorkerSite()
	fmt.Println(services.WaitUntilCFSIdle(context.Background(), site, "x3000c0s7b0n0"))
	// Output: <nil>
}

func ExampleRestoreProjector() {
	site, _ := newWorkerSite()
	ctx := context.Background()
	before, _ := services.ReadProjections(ctx, site, "ncn-w001")
	site.projectors = nil // the node was rebuilt
	fmt.Println(services.RestoreProjector(ctx, site, before), site.asked)
	// Output: <nil> [ncn-w001]
}
